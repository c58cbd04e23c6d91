// The cluster's health, as the node has judged it. The page judges nothing itself.

import { ago, bytes, count, html, number } from "./elements.js";

const capital = (text) => text[0].toUpperCase() + text.slice(1);

export function Health({ health }) {
  const { available, tolerated, copies, services, problems, notes } = health;
  const verdict = !available ? "Some data is unavailable." : problems.length ? "All data is available, but there are problems." : "All data is available.";
  return html`<section aria-label="Health">
    <p><b class=${available && !problems.length ? "good" : "bad"}>${verdict}</b>${" "}
      ${available && (tolerated ? `${count(tolerated, "more node")} may fail.` : "Another node failure would make some data unavailable.")}${" "}
      <span class="note">The cluster is set to ${copies} ${copies === 1 ? "copy" : "copies"}.${" "}
        ${health.last_backup_ms ? `The last backup was made on ${new Date(health.last_backup_ms).toLocaleString()}.` : "There is no backup yet."}</span></p>
    ${problems.length > 0 && html`<ul class="problems">${problems.map((each) => html`<li class=${each.unavailable ? "bad" : ""}>${each.text}</li>`)}</ul>`}
    ${notes.map((each) => html`<p class="note">${each}</p>`)}
    ${health.nodes.filter((each) => each.healed).map((each) => html`<p class="note">${each.name} has repaired damaged data since it started (${number(each.healed)} in total). Check its disks.</p>`)}
    <div class="result"><table class="services">
      <thead><tr><th>Data</th><th>Total</th><th>Unavailable</th><th>Under-replicated</th><th>Nodes that may fail</th></tr></thead>
      <tbody>${services.filter((each) => each.total).map((each) => html`<tr key=${each.name}>
        <th>${capital(each.name)}</th>
        <td>${number(each.total)} ${each.total === 1 ? each.unit.replace(/s$/, "") : each.unit}</td>
        <td class=${each.unavailable ? "bad" : ""}>${number(each.unavailable)}</td>
        <td class=${each.under_replicated ? "bad" : ""}>${number(each.under_replicated)}</td>
        <td>${each.failures_tolerated}</td>
      </tr>`)}</tbody>
    </table></div>
  </section>`;
}

// What is wrong with a node, or special about it.
export function NodeNotes({ node }) {
  const holds = Object.entries(node.holds).map(([service, copies]) => `${number(copies)} of ${service}`).join(", ");
  return html`${node.disks.filter((disk) => disk.fault).map((disk) => html`<p class="bad">The disk ${disk.use} (${disk.path}): ${disk.fault}</p>`)}
    ${node.draining && html`<p><b>${node.drained ? "Drained" : "Draining"}</b>: ${node.drained ? "it can be removed." : `copies left: ${holds}.`}</p>`}`;
}

// Return the rows of a node's card.
export function nodeRows(node, now) {
  return [
    ...(node.zone ? [["zone", node.zone]] : []),
    ...node.disks.filter((disk) => disk.total_bytes).map((disk) => [`disk ${disk.use}`, `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)} free`]),
    ...(node.up ? [["last scrub", node.last_scrub_ms ? `${ago(node.last_scrub_ms, now)} ago` : "never"]] : []),
  ];
}
