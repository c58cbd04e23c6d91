// Background tasks: the queues, the schedules, and each task with its error.

import { useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Action, ago, clock, Detail, Failure, html, isDenied, number, Search, Table, useCall } from "./elements.js";

const STATES = ["delayed", "ready", "running", "succeeded", "failed", "cancelled"];
const LISTED = 100;
const COLOURS = { failed: "bad", succeeded: "good" };

const call = (row) => `${row.function}(${row.arguments})`;
const time = (text) => clock(text && Date.parse(text));
const keyed = (rows, key) => (rows ?? []).map((row) => ({ ...row, key: key(row) }));

function duration(task) {
  if (task.state === "running") return ago(Date.parse(task.started));
  if (task.duration === null) return "–";
  return task.duration < 1 ? `${Math.round(task.duration * 1000)} ms` : `${task.duration.toFixed(1)} s`;
}

function limits(queue) {
  const rate = queue.rate && `${Number(queue.rate.toPrecision(3))}/s`;
  const all = [queue.concurrency && `${queue.concurrency} at a time`, rate, `${number(queue.max_tasks)} stored`];
  return all.filter(Boolean).join(", ");
}

const counted = (title, field, kind = "") => ({ title, width: "4.5rem", class: `number ${kind}`, cell: (row) => number(row[field]) });
const QUEUES = [
  { title: "Queue", class: "text", cell: (row) => html`${row.name} ${row.paused && html`<b class="bad">paused</b>`}` },
  counted("Ready", "ready"),
  counted("Delayed", "delayed", "wide"),
  counted("Running", "running", "wide"),
  counted("Failed", "failed"),
  { title: "Oldest", width: "6rem", class: "number wide", cell: (row) => (row.ready ? ago(Date.now() - row.oldest_wait * 1000) : "–") },
  { ...counted("Workers", "workers"), cell: (row) => (row.ready && !row.workers ? html`<b class="bad">0</b>` : number(row.workers)) },
  { title: "Limits", width: "minmax(0, 2fr)", class: "wide", cell: limits },
];
const SCHEDULES = [
  { title: "Name", class: "text", cell: (row) => row.name },
  { title: "Call", class: "text wide", cell: call },
  { title: "Queue", width: "7rem", class: "wide", cell: (row) => row.queue },
  { title: "When", cell: (row) => (row.every ? `every ${number(row.every)} s` : `${row.cron} (${row.zone})`) },
  { title: "Next", width: "11rem", class: "wide", cell: (row) => time(row.next_tick) },
];
const TASKS = [
  { title: "Call", class: "text", cell: call },
  { title: "State", width: "5.5rem", cell: (row) => html`<span class=${COLOURS[row.state]}>${row.state}</span>` },
  { ...counted("Tries", "tries", "wide"), width: "2.5rem" },
  { title: "Duration", width: "4.5rem", class: "number wide", cell: duration },
  { title: "Age", width: "5.5rem", class: "number wide", cell: (row) => ago(Date.parse(row.created)) },
];

export function Tasks() {
  const [filter, setFilter] = useState({ queue: "", state: "", search: "" });
  const [open, setOpen] = useState(null);
  const overview = useCall("ListQueues", {}, { seconds: 2 });
  // A search may read every task, so it is not repeated by itself.
  const { result, error, load } = useCall("ListTasks", filter, { seconds: filter.search ? 0 : 2 });
  const choose = (field) => (value) => setFilter((old) => ({ ...old, [field]: value }));
  const queues = keyed(overview.result?.queues, (row) => row.name);
  const schedules = keyed(overview.result?.schedules, (row) => `${row.queue}/${row.name}`);
  if (isDenied(overview.error)) return html`<h1>Tasks</h1><${Failure} error=${overview.error} reading="tasks" />`;
  return html`<h1>Tasks</h1>
    <${Failure} error=${overview.error} />
    <${Table} name="Queues" columns=${QUEUES} rows=${queues} isOpen=${(row) => row.name === filter.queue}
      onOpen=${(row) => choose("queue")(row.name === filter.queue ? "" : row.name)} empty="There is no queue that you can see." />
    <div class="tools further">
      <${Choice} label="Queue" value=${filter.queue} among=${queues.map((row) => row.name)} onChange=${choose("queue")} />
      <${Choice} label="State" value=${filter.state} among=${STATES} onChange=${choose("state")} />
      <${Search} label="Function or name" value=${filter.search} onChange=${choose("search")} />
      ${filter.search && html`<${Action} run=${load}>Search again</${Action}>`}
      ${result?.length === LISTED && html`<span class="note">Only the first ${LISTED} are shown.</span>`}
    </div>
    <${Failure} error=${error} reading="these tasks" />
    <div class="split">
      <${Table} name="Tasks" columns=${TASKS} rows=${keyed(result, (row) => row.id)} onOpen=${(row) => setOpen(row.id)}
        isOpen=${(row) => row.id === open} empty="No task matches." />
      ${open && html`<${Task} key=${open} id=${open} onClose=${() => setOpen(null)} onChange=${load} />`}
    </div>
    ${schedules.length > 0 && html`<h2 class="further">Schedules</h2>
      <${Table} name="Schedules" columns=${SCHEDULES} rows=${schedules} />`}`;
}

function Choice({ label, value, among, onChange }) {
  return html`<label>${label} <select aria-label=${label} value=${value} onChange=${(event) => onChange(event.target.value)}>
    <option value="">all</option>
    ${among.map((each) => html`<option key=${each} value=${each}>${each}</option>`)}
  </select></label>`;
}

function Task({ id, onClose, onChange }) {
  const { result: task, error, load } = useCall("ShowTask", { id }, { seconds: 2 });
  const decide = (action) => async () => {
    await connection.call("DecideTask", { id, action });
    load();
    onChange();
  };
  if (!task) return html`<${Detail} title=${id} onClose=${onClose}><${Failure} error=${error} /></${Detail}>`;
  const facts = {
    Name: task.name,
    State: task.state,
    Tries: String(task.tries),
    Duration: duration(task),
    Created: time(task.created),
    Due: task.state === "delayed" && time(task.due),
    Priority: task.priority,
    Worker: task.worker,
  };
  const texts = { Arguments: task.arguments, Result: task.result, Traceback: task.traceback };
  return html`<${Detail} title=${task.function} onClose=${onClose}>
    <p class="note">${task.id}</p>
    <${Failure} error=${error} />
    <dl>${Object.entries(facts).map(([name, value]) => (value ? html`<div><dt>${name}</dt><dd>${value}</dd></div>` : null))}</dl>
    <div class="buttons">
      ${["failed", "cancelled"].includes(task.state) && html`<${Action} run=${decide("retry")}>Retry</${Action}>`}
      ${task.state === "delayed" && html`<${Action} run=${decide("retry")}>Run now</${Action}>`}
      ${["delayed", "ready", "running"].includes(task.state) && html`<${Action} class="danger" run=${decide("cancel")}
        ask="Cancel this task? If it is running, its worker ends it.">Cancel task</${Action}>`}
    </div>
    ${task.error && html`<p class="bad">${task.error}</p>`}
    ${Object.entries(texts).map(([name, text]) => text && html`<h3>${name}</h3><pre>${text}</pre>`)}
  </${Detail}>`;
}
