// Locks, queues and the other recipes: who holds what, since when, and who waits.

import { useState } from "./libraries/hooks.js";
import { connection, shown } from "./connection.js";
import { Action, ago, count, Detail, Failure, html, isDenied, number, Search, Table, useCall, usePlace } from "./elements.js";

const CLAIMS = ["lock", "read-write lock", "semaphore"];
const PAGE = 200;

function about(row) {
  if (row.kind === "queue") {
    const parts = [count(row.elements ?? 0, "element")];
    if (row.claims) parts.push(`${number(row.claims)} taken`);
    if (row.failed) parts.push(`${number(row.failed)} set aside`);
    return parts.join(", ");
  }
  if (row.kind === "lock") return shown(row.value) || "held";
  if (CLAIMS.includes(row.kind)) return count(row.clients, "client");
  if (row.kind === "group" || row.kind === "double barrier") return count(row.clients, "member");
  return shown(row.value);
}

const COLUMNS = [
  { title: "Name", class: "text", cell: (row) => row.name },
  { title: "Kind", width: "9rem", class: "wide", cell: (row) => row.kind },
  { title: "Held by, or value", class: "text", cell: about },
  { title: "Waiting", width: "5rem", class: "number", cell: (row) => (row.kind === "lock" ? number(row.clients - 1) : "") },
  { title: "Since", width: "6rem", class: "number wide", cell: (row) => (row.since ? ago(row.since) : "–") },
];

export function Recipes({ rest }) {
  const [prefix, setPrefix] = usePlace("recipes", rest);
  const [start, setStart] = useState(0);
  const [open, setOpen] = useState(null);
  const { result, error, load } = useCall("ListRecipes", { prefix, start }, { seconds: 2 });
  const rows = (result?.recipes ?? []).map((row) => ({ ...row, key: `${row.kind} ${row.name}` }));
  const search = (text) => {
    setStart(0);
    setPrefix(text);
  };
  return html`<h1>Locks and recipes</h1>
    <div class="tools">
      <${Search} label="Begins with" value=${prefix} onChange=${search} />
      <span class="note">${number(result?.count ?? 0)}${result && !result.whole && ", and more: type a prefix to narrow the list"}</span>
      ${result?.count > PAGE && html`<span class="pages">
        <button type="button" disabled=${!start} onClick=${() => setStart(start - PAGE)}>Previous</button>
        ${number(start + 1)} to ${number(Math.min(start + PAGE, result.count))}
        <button type="button" disabled=${start + PAGE >= result.count} onClick=${() => setStart(start + PAGE)}>Next</button>
      </span>`}
    </div>
    <${Failure} error=${error} reading=${prefix ? "locks and recipes that begin with this" : "locks and recipes"} />
    <div class="split" hidden=${isDenied(error)}>
      <${Table} name="Locks and recipes" columns=${COLUMNS} rows=${rows} onOpen=${setOpen}
        isOpen=${(row) => row.key === open?.key} empty="No lock, queue or other recipe with such a name is in use." />
      ${open && html`<${Recipe} key=${open.key} recipe=${open} onClose=${() => setOpen(null)} onChange=${load} />`}
    </div>`;
}

function Recipe({ recipe, onClose, onChange }) {
  const { name, kind } = recipe;
  const { result, error, load } = useCall("ShowRecipe", { name, kind }, { seconds: 1 });
  const changed = () => {
    load();
    onChange();
  };
  return html`<${Detail} title=${name} onClose=${onClose}>
    <p class="note">${kind}${kind === "lock" && ", or an election"}</p>
    <${Failure} error=${error} />
    ${kind === "queue" ? html`<${Failed} queue=${name} elements=${result?.failed} onChange=${changed} />`
      : html`<${Clients} kind=${kind} clients=${result?.clients} total=${result?.count} onChange=${changed} />`}
  </${Detail}>`;
}

function Clients({ kind, clients, total, onChange }) {
  if (!clients) return null;
  if (!clients.length) return html`<p>Nobody holds it now.</p>`;
  const part = (place) => {
    if (kind === "lock") return place ? `waiting, number ${place + 1} in the queue` : "holds it";
    return CLAIMS.includes(kind) ? `number ${place + 1} in the queue` : "";
  };
  const end = (each) => async () => {
    const done = await connection.call("EndHold", { key: each.key, token: each.token });
    onChange();
    if (!done.ended) throw new Error("It had already ended.");
  };
  const warning = (each) =>
    `Take it away from ${each.client || "this client"}? The program is notified, but may still be in the ` +
    `middle of its work. Another client can get it at once. Only resources that check the fencing token ${each.token} are safe from both writing.`;
  return html`<ol class="clients">${clients.map((each, place) => html`<li key=${each.key}>
      <b>${each.client || "unknown client"}</b> <span>${part(place)}</span>
      <dl>
        <div><dt>token</dt><dd>${each.token}</dd></div>
        <div><dt>since</dt><dd>${each.since ? ago(each.since) : "before this node started"}</dd></div>
      </dl>
      ${each.lease && html`<${Action} class="danger" run=${end(each)} ask=${warning(each)}>Take it away</${Action}>`}
    </li>`)}</ol>
    ${total > clients.length && html`<p class="note">and ${number(total - clients.length)} more</p>`}`;
}

function Failed({ queue, elements, onChange }) {
  if (!elements) return null;
  if (!elements.length) return html`<p>No elements have been set aside.</p>`;
  const decide = (element, action) => async () => {
    await connection.call("DecideElement", { queue, element, action });
    onChange();
  };
  return html`<p>Too many workers failed on these elements, so they were set aside.</p>
    <ol class="clients">${elements.map((each) => html`<li key=${each.id}>
      <pre>${shown(each.value)}</pre>
      <${Action} run=${decide(each.id, "retry")}>Try again</${Action}>
      <${Action} class="danger" run=${decide(each.id, "drop")} ask="Delete this element? It will never be processed.">Delete</${Action}>
    </li>`)}</ol>`;
}
