// Maps: which there are, and which node owns which part of the keys, as a ring.

import { connection } from "./connection.js";
import { Action, bytes, Failure, html, number, Table, useCall } from "./elements.js";
import { useState } from "./libraries/hooks.js";

const STATES = { holding: "holds data", copying: "copying data", ready: "has copied its data", waiting: "waiting for data", leaving: "handing over its data", drained: "holds no data" };

const KINDS = { plain: "plain", serial: "serial (linearizable)", merging: "merging (CRDT)" };
const COLUMNS = [
  { title: "Name", class: "text", cell: (row) => row.name },
  { title: "Kind", width: "11rem", cell: (row) => KINDS[row.kind] },
];

export function Maps({ state }) {
  const { result, error, load } = useCall("ListMaps", {}, { seconds: 5 });
  const [chosen, choose] = useState(null);
  const rows = (result ?? []).map((row) => ({ ...row, key: `${row.kind} ${row.name}` }));
  const open = rows.find((row) => row.key === chosen);
  const drop = async () => {
    await connection.call("DropMap", { name: open.name, kind: open.kind });
    await load();
  };
  return html`<h1>Maps</h1>
    <${Failure} error=${error} reading="maps" />
    ${result && html`<${Table} name="Maps" columns=${COLUMNS} rows=${rows} onOpen=${(row) => choose(row.key)} isOpen=${(row) => row === open}
      empty=${state.root ? "No map has entries." : "No map that your roles allow you to see has entries."} />`}
    ${open && html`<div class="tools chosen"><b>${open.name}</b>
      <${Action} key=${open.key} class="danger" run=${drop} typed=${open.name}
        ask=${`Delete the ${open.kind} map ${open.name} and all its entries? This can't be undone.`}>Delete map</${Action}>
    </div>`}
    <${Placement} mayRepair=${state.root} />`;
}

function Placement({ mayRepair }) {
  const { result, error } = useCall("ShowRing", {}, { seconds: 2 });
  const [repaired, setRepaired] = useState(null);
  const repair = async () => setRepaired(await connection.call("RepairMaps"));
  return html`<h2 class="further">Placement</h2>
    <p class="note">The keys of all maps are spread over the parts of this ring. The outer colour is the first owner of a part, the
      inner ones are its other replicas. A red edge marks parts that are moving.</p>
    <${Failure} error=${error} reading="the placement" />
    ${result && html`<div class="ring">
      <${Ring} ring=${result} />
      <div>
        <p>${result.moving.length ? `${number(result.moving.length)} of ${number(result.owners.length)} parts are moving.` : "No parts are moving."}</p>
        <ul class="nodes">${result.nodes.map((node, place) => html`<li key=${node.name}>
          <svg width="14" height="14" aria-hidden="true"><rect width="14" height="14" rx="3" class=${`node${place % 8}`} /></svg>
          <b>${node.name}</b> ${STATES[node.state] ?? node.state}${node.zone && `, zone ${node.zone}`}, weight ${node.weight},
          ${" "}${bytes(node.bytes)} on disk${node.repaired ? `, ${number(node.repaired)} records repaired` : ""}
        </li>`)}</ul>
        ${mayRepair && html`<${Action} run=${repair}>Compare and repair all copies</${Action}>`}
        ${repaired && html`<p>${number(repaired.checked)} parts checked; the replicas agree for ${number(repaired.agreed)} of them.</p>`}
      </div>
    </div>`}`;
}

function Ring({ ring }) {
  const count = ring.owners.length;
  const copies = ring.owners[0].length;
  // Parts with the same owners lie side by side here: in the real ring they take turns.
  const order = ring.owners.map((_, part) => part).sort((one, two) => compare(ring.owners[one], ring.owners[two]));
  const owners = order.map((part) => ring.owners[part]);
  const arcs = [];
  const step = Math.min(9, 40 / copies);
  for (let copy = 0; copy < copies; copy++) {
    const radius = 46 - copy * step;
    // Neighbours with the same owner are one arc.
    for (let first = 0; first < count; ) {
      let last = first + 1;
      while (last < count && compare(owners[last].slice(0, copy + 1), owners[first].slice(0, copy + 1)) === 0) last++;
      const owner = owners[first][copy];
      arcs.push(html`<path d=${arc(radius, first / count, last / count)} class=${`node${owner % 8}`}>
        <title>${ring.nodes[owner].name}</title></path>`);
      first = last;
    }
  }
  const moving = new Set(ring.moving);
  order.forEach((part, place) => {
    if (moving.has(part)) arcs.push(html`<path d=${arc(50.5, place / count, (place + 1) / count)} class="moving" />`);
  });
  return html`<svg viewBox="-52 -52 104 104" role="img" aria-label="The owners of all parts of the ring">${arcs}</svg>`;
}

function compare(one, two) {
  const place = one.findIndex((owner, copy) => owner !== two[copy]);
  return place < 0 ? 0 : one[place] - two[place];
}

function arc(radius, from, to) {
  const point = (part) => {
    const angle = (part - 0.25) * 2 * Math.PI;
    return `${(radius * Math.cos(angle)).toFixed(2)} ${(radius * Math.sin(angle)).toFixed(2)}`;
  };
  const end = Math.min(to, from + 0.9999);
  return `M ${point(from)} A ${radius} ${radius} 0 ${end - from > 0.5 ? 1 : 0} 1 ${point(end)}`;
}
