// Transactions, and decisions about those that need manual resolution.

import { useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Action, ago, clock, Detail, Failure, html, isDenied, Table, useCall } from "./elements.js";

const COLUMNS = [
  { title: "Name", class: "text", cell: (row) => row.name || row.id },
  { title: "State", class: "text", cell: (row) => (row.parked ? html`<b class="bad">needs manual resolution</b>` : row.phase) },
  { title: "Began", width: "8rem", class: "wide", cell: (row) => `${ago(Date.parse(row.began))} ago` },
];
const DECISIONS = {
  retry: ["Try again", ""],
  rollback: ["Undo", "Undo it, even if its process is alive and wants to commit it?"],
  forget: ["Forget", "Delete its records? Its parts will not be resolved automatically: you must have resolved them by hand."],
};

export function Transactions() {
  const { result, error, load } = useCall("ListTransactions", { finished: 100 }, { seconds: 2 });
  const [open, setOpen] = useState(null);
  const rows = [...(result?.transactions ?? []), ...(result?.finished ?? [])].map((row) => ({ ...row, key: row.id }));
  const current = rows.find((row) => row.id === open);
  if (isDenied(error)) return html`<h1>Transactions</h1><${Failure} error=${error} reading="transactions" />`;
  return html`<h1>Transactions</h1>
    <p class="note">Unfinished transactions, then the latest 100 finished ones. Run <code>quorate transaction work</code> to resolve those left by crashed processes.</p>
    <${Failure} error=${error} />
    <div class="split">
      <${Table} name="Transactions" columns=${COLUMNS} rows=${rows} onOpen=${(row) => setOpen(row.id)}
        isOpen=${(row) => row.id === open} empty="No transaction is open, and none has finished recently." />
      ${current && html`<${Transaction} key=${open} transaction=${current} onClose=${() => setOpen(null)} onChange=${load} />`}
    </div>`;
}

function Transaction({ transaction, onClose, onChange }) {
  const { id, name, parked, phase, owner, ended } = transaction;
  const { result, error, load } = useCall("ShowTransaction", { id }, { seconds: 2 });
  const decide = (action, part = 0) => async () => {
    await connection.call("DecideTransaction", { id, action, part });
    load();
    onChange();
  };
  const choices = [...(parked ? ["retry", "forget"] : []), ...(phase === "open" ? ["rollback"] : [])];
  return html`<${Detail} title=${name || id} onClose=${onClose}>
    <p class="note">${id}, ${phase}${owner && `, run by ${owner}`}${ended && ` ${ago(Date.parse(ended))} ago`}</p>
    ${transaction.error && html`<p class="bad">${transaction.error}</p>`}
    ${transaction.traceback && html`<pre>${transaction.traceback}</pre>`}
    ${transaction.next_try && html`<p>Next try at ${clock(Date.parse(transaction.next_try))}</p>`}
    ${parked && html`<p class="bad">${parked}</p>`}
    <${Failure} error=${error} />
    <ol class="clients">${result?.map((part) => html`<li key=${part.number}>
      <b>${part.action || part.kind}</b> <span>${part.kind}, ${part.state}</span>
      ${part.error && html`<p class="bad">${part.error}</p>`}
      ${part.traceback && html`<pre>${part.traceback}</pre>`}
      ${parked && part.state !== "ended" && html`<${Action} run=${decide("skip", part.number)}
        ask="Treat this part as ended? You must have committed or undone it by hand.">I have ended it</${Action}>`}
    </li>`)}</ol>
    <div class="buttons">${choices.map((action) => html`<${Action} key=${action} class=${action === "retry" ? "" : "danger"}
      run=${decide(action)} ask=${DECISIONS[action][1]}>${DECISIONS[action][0]}</${Action}>`)}</div>
  </${Detail}>`;
}
