// Topics with their latest messages, and the lag of consumer groups.

import { useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Action, bytes, clock, count, Detail, Failure, html, number, Table, useCall } from "./elements.js";

const TOPICS = [
  { title: "Name", class: "text", cell: (row) => row.name },
  { title: "Partitions", width: "6.5rem", class: "wide", cell: (row) => number(row.partitions) },
  { title: "Offsets", width: "8rem", cell: (row) => number(row.offsets) },
  { title: "Size", width: "6.5rem", cell: (row) => bytes(row.bytes) },
];
const GROUPS = [
  { title: "Group", class: "text", cell: (row) => row.group },
  { title: "Topic", class: "text", cell: (row) => row.topic },
  { title: "Consumers", width: "7rem", class: "wide", cell: (row) => row.consumers },
  { title: "Lag", width: "7rem", cell: (row) => number(row.lag) },
];
const UNITS = [[86400, "day"], [3600, "hour"], [60, "minute"]];

export function Topics({ state }) {
  const { result, error, load } = useCall("ListTopics", {}, { seconds: 2 });
  const [chosen, choose] = useState(null);
  const rows = (result ?? []).map((row) => ({ ...row, key: row.name }));
  const open = rows.find((row) => row.name === chosen);
  return html`<h1>Topics</h1>
    <${Failure} error=${error} reading="topics" />
    <div class="split">
      ${result && html`<${Table} name="Topics" columns=${TOPICS} rows=${rows} onOpen=${(row) => choose(row.name)} isOpen=${(row) => row === open}
        empty=${state.root ? "There are no topics yet. Sending the first message creates one." : "Your roles don't allow you to use any topics."} />`}
      ${open && html`<${Topic} key=${chosen} topic=${open} onClose=${() => choose(null)} onChange=${load} />`}
    </div>
    <${Groups} />`;
}

function Topic({ topic, onClose, onChange }) {
  const { name, partitions } = topic;
  const [partition, setPartition] = useState(0);
  const { result, error } = useCall("ShowMessages", { name, partition }, { seconds: 2 });
  const remove = async () => {
    await connection.call("DeleteTopic", { name });
    await onChange();
  };
  return html`<${Detail} title=${name} onClose=${onClose}>
    <p class="note">It keeps ${kept(topic)}.</p>
    <div class="tools">
      ${partitions > 1 && html`<label>Partition <select value=${partition} onChange=${(event) => setPartition(Number(event.target.value))}>
        ${Array.from({ length: partitions }, (_, index) => html`<option value=${index}>${index}</option>`)}</select></label>`}
      <${Action} class="danger" run=${remove} typed=${name}
        ask=${`Delete the topic ${name} with all its messages and consumer group offsets? This can't be undone.`}>Delete topic</${Action}>
    </div>
    <${Failure} error=${error} reading="its messages" />
    ${result?.length === 0 && html`<p class="note">This partition has no recent messages.</p>`}
    <div class="messages">${result?.map((message) => html`<${Message} key=${message.offset} ...${{ message }} />`)}</div>
  </${Detail}>`;
}

function Message({ message: { offset, time, key, value, headers, error } }) {
  if (error) return html`<p class="bad">The batch up to offset ${offset} can't be shown: ${error}</p>`;
  return html`<p>Offset ${offset}${key !== null && html`, key <b><bdi>${key}</bdi></b>`} <span class="note">${clock(time)}</span></p>
    ${headers.map(([name, text]) => html`<p class="note"><bdi>${name}</bdi>: <bdi>${text}</bdi></p>`)}
    ${value === null ? html`<p class="note">A tombstone: it deletes its key.</p>` : html`<pre>${value}</pre>`}`;
}

function Groups() {
  const { result, error } = useCall("ListConsumerGroups", {}, { seconds: 2 });
  const rows = (result ?? []).map((row) => ({ ...row, key: `${row.topic} ${row.group}` }));
  return html`<h2 class="further">Consumer groups</h2>
    <p class="note">The lag is how many messages a group has not consumed yet.</p>
    <${Failure} error=${error} reading="consumer groups" />
    ${result && html`<${Table} name="Consumer groups" columns=${GROUPS} rows=${rows} empty="No group has consumed anything." />`}`;
}

function kept({ compact, keep, keepBytes }) {
  const [seconds, unit] = UNITS.find(([each]) => keep % each === 0) ?? [1, "second"];
  return [
    compact ? "the last message of each key" : "all messages",
    keep !== null && `for ${count(keep / seconds, unit)}`,
    keepBytes !== null && `up to ${bytes(keepBytes)} in each partition`,
  ].filter(Boolean).join(" ");
}
