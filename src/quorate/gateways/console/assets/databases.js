// SQL databases: their tables, and a box for statements.

import { useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Action, bytes, count, Failure, html, isDenied, Table, useCall, usePlace } from "./elements.js";

export function Databases({ rest, state }) {
  const { result, error, load } = useCall("ListDatabases", {}, { seconds: 5 });
  const [chosen, open] = usePlace("databases", rest);
  const name = chosen || (result?.length === 1 ? result[0].name : "");
  const drop = async () => {
    await connection.call("DropDatabase", { database: name });
    open("");
    await load();
  };
  return html`<h1>Databases</h1>
    <${Failure} error=${error} reading="databases" />
    ${result?.length === 0 && html`<p class="empty">${state.root
      ? "There are no databases yet. Enter a name to open one; the first write creates it."
      : "Your roles don't allow you to see any databases."}</p>`}
    <div class="tools">
      ${result?.map((each) => html`<button type="button" key=${each.name} aria-pressed=${String(each.name === name)}
        title=${`leader ${each.leader || "unknown"}`} onClick=${() => open(each.name)}>${each.name} <small>${bytes(each.size_bytes)}</small></button>`)}
      <form onSubmit=${(event) => {
        event.preventDefault();
        const given = new FormData(event.target).get("name").trim();
        if (given) open(given);
      }}><input name="name" aria-label="Database name" placeholder="database name" spellcheck=${false} autocapitalize="none" /> <button>Open</button></form>
    </div>
    ${name && html`<${Database} key=${name} name=${name} onChange=${load} />`}
    ${result?.some((each) => each.name === name) && html`<div class="tools further"><${Action} key=${name} class="danger" run=${drop} typed=${name}
      ask=${`Delete the database ${name} and all its tables? This can't be undone.`}>Delete database</${Action}></div>`}`;
}

function Database({ name, onChange }) {
  const tables = useCall("ListTables", { database: name });
  const [sql, setSql] = useState("SELECT 1");
  const [answer, setAnswer] = useState(null);
  const run = async (text, explain = false) => {
    setAnswer({ runs: true });
    try {
      setAnswer(await connection.call("RunSql", { database: name, sql: text, explain }));
      tables.load();
      onChange();
    } catch (error) {
      setAnswer({ error });
    }
  };
  const look = (table) => {
    const text = `SELECT * FROM "${table.name.replaceAll('"', '""')}" LIMIT 100`;
    setSql(text);
    run(text);
  };
  const key = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
      event.preventDefault();
      run(sql);
    }
  };
  if (isDenied(tables.error)) return html`<${Failure} error=${tables.error} reading="this database" />`;
  return html`<${Failure} error=${tables.error} />
    <div class="tools">${tables.result?.map((table) => html`<button type="button" class="plain" key=${table.name}
      title=${table.sql} onClick=${() => look(table)}>${table.name}</button>`)}</div>
    <form onSubmit=${(event) => {
      event.preventDefault();
      run(sql);
    }}>
      <textarea class="sql" aria-label="SQL statement" spellcheck=${false} value=${sql}
        onInput=${(event) => setSql(event.target.value)} onKeyDown=${key}></textarea>
      <div class="buttons">
        <button disabled=${answer?.runs}>Run <small>Ctrl-Enter</small></button>
        <button type="button" disabled=${answer?.runs} onClick=${() => run(sql, true)}>Show the plan</button>
      </div>
    </form>
    <${Failure} error=${answer?.error} />
    ${answer?.columns && html`<${Answer} answer=${answer} />`}`;
}

function Answer({ answer }) {
  const { columns, rows, changed, more, seconds } = answer;
  const told = columns.length ? `${more ? "the first " : ""}${count(rows.length, "row")}` : `${count(changed ?? 0, "row")} changed`;
  return html`<p class="note" role="status">${told}, ${(seconds * 1000).toFixed(0)} ms</p>
    ${columns.length > 0 && html`<div class="result"><${Table} name="Result" rows=${rows.map((row) => ({ row }))} empty="No rows."
      columns=${columns.map((title, place) => ({ title, width: "minmax(8rem, 1fr)", class: "text", cell: ({ row }) => cell(row[place]) }))} /></div>`}`;
}

function cell(value) {
  if (value === null) return html`<i>NULL</i>`;
  if (typeof value === "object") return `${bytes(value.bytes)}: ${value.hex}${value.bytes * 2 > value.hex.length ? "…" : ""}`;
  return String(value);
}
