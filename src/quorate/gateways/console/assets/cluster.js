// The cluster's health, its nodes, who leads, what has happened, and how much there is to do.

import { useEffect, useRef, useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Action, ago, bytes, clock, Failure, html, number, useCall } from "./elements.js";
import { Charts } from "./charts.js";
import { Health, NodeNotes, nodeRows } from "./health.js";

const EVENTS = {
  elected: (each) => html`<b>${each.node}</b> was elected, term ${each.term}`,
  leaderless: () => html`there is <b>no leader</b>`,
  alive: (each) => html`<b>${each.node}</b> can be reached`,
  suspect: (each) => html`<b>${each.node}</b> is silent`,
  dead: (each) => html`<b>${each.node}</b> is considered dead`,
  left: (each) => html`<b>${each.node}</b> was stopped`,
  joined: (each) => html`<b>${each.node}</b> joined the cluster`,
  removed: (each) => html`<b>${each.node}</b> was removed from the cluster`,
};
const BAD = new Set(["leaderless", "suspect", "dead"]);

export function Cluster({ overview, state }) {
  const { result: health, error } = useCall("ShowHealth", {}, { seconds: 1 });
  if (!overview) return html`<p class="empty">Contacting the nodes …</p>`;
  const { nodes, elected } = overview;
  const leader = nodes.find((node) => node.leads);
  // A node that answers this page, but not other nodes, is cut off. It may be the one that is asked.
  const strangers = nodes.filter((node) => node.role && node.state !== "alive").map((node) => node.name);
  const isAlone = strangers.length > 0 && strangers.length === nodes.filter((node) => node.role).length - 1;
  const cut = isAlone && nodes.length > 2 ? [overview.node] : strangers;
  return html`
    <h1>Cluster <small>${overview.cluster}</small></h1>
    <p class=${leader ? "" : "bad"}>${leader
      ? html`<b>${leader.name}</b> is the leader${elected && html`, elected ${ago(elected.at, overview.at)} ago in term ${elected.term}`}.`
      : "There is no leader, so keys and file metadata are unavailable."}</p>
    <${Failure} error=${error} />
    ${health && html`<${Health} health=${health} />`}
    <div class="cards">
      ${nodes.map((node) => html`<${Node} key=${node.id} node=${node} control=${state.control} isCut=${cut.includes(node.name)}
        health=${health?.nodes.find((each) => each.id === node.id)} now=${overview.at} />`)}
    </div>
    <${Charts} overview=${overview} />
    <${Timeline} overview=${overview} />`;
}

function Node({ node, control, isCut, health, now }) {
  const act = (action) => () => connection.call("ControlNode", { node: node.name, action });
  const connected = isCut ? ["connect", "Connect"] : ["cut", "Cut off"];
  const actions = node.role
    ? [["kill", "Kill"], ["stop", "Stop"], ["pause", "Pause"], connected]
    : [["start", "Start"], ["resume", "Resume"]];
  const rows = node.role
    ? [
        ["term", node.term],
        ["behind", node.lag ? `${number(node.lag)} log entries` : "no"],
        ["store", `${bytes(node.store)} of ${bytes(node.quota)}`],
        ...(node.memory ? [["memory", bytes(node.memory)]] : []),
        ["load", node.load === null ? "–" : `${Math.round(node.load * 100)} % of a core`],
        ["version", node.version],
      ]
    : [];
  const isUp = health?.up ?? Boolean(node.role);
  const down = node.state === "left" ? "stopped" : "down";
  const label = isUp ? node.role || "up" : node.role ? `${node.role}, not reached` : down;
  if (health) rows.push(...nodeRows(health, now));
  return html`<article class=${`card ${node.leads ? "leads" : ""} ${isUp ? "" : "silent"}`} data-node=${node.name}>
    <h2>${node.name} <span class="role">${label}</span></h2>
    <p class="address">${node.address}</p>
    ${health && html`<${NodeNotes} node=${health} />`}
    <dl>${rows.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>
    ${control && html`<div class="buttons">${actions.map(
      ([action, name]) => html`<${Action} key=${action} run=${act(action)}>${name}</${Action}>`,
    )}</div>`}
  </article>`;
}

function Timeline({ overview }) {
  const [events, setEvents] = useState([]);
  const last = useRef(0);
  useEffect(() => {
    const after = overview.happened < last.current ? 0 : last.current; // the node has started again
    if (overview.happened === last.current) return;
    last.current = overview.happened;
    connection
      .call("ShowTimeline", { after })
      .then((found) => setEvents((old) => (after ? [...found.reverse(), ...old] : found.reverse())))
      .catch(() => (last.current = after));
  }, [overview.happened]);
  return html`<section>
    <h2>Recent events</h2>
    <p class="note">As seen by ${overview.node} since it started.</p>
    <ol class="timeline">
      ${events.map((each) => html`<li key=${each.number} class=${BAD.has(each.kind) ? "bad" : ""}>
        <time>${clock(each.at)}</time> <span>${EVENTS[each.kind]?.(each) ?? each.kind}</span>
      </li>`)}
    </ol>
  </section>`;
}
