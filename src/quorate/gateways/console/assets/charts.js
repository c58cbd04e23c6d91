// Charts of the last ten minutes: how many requests there were, and how long they took.

import { useEffect, useRef } from "./libraries/hooks.js";
import uPlot from "./libraries/uplot.js";
import { connection } from "./connection.js";
import { html } from "./elements.js";

const KEPT = 600;
const HEIGHT = 160;
const KINDS = ["writes", "reads", "maps", "databases", "files"];
const CHARTS = [
  { figure: "rates", title: "Requests per second, all nodes", lines: KINDS },
  { figure: "times", title: "Average request time in ms", lines: [...KINDS, "log syncs"] },
];

export function Charts({ overview }) {
  const samples = useRef([]);
  const drawn = useRef(new Map());
  const redraw = () => {
    for (const { chart, about } of drawn.current.values()) {
      const values = about.lines.map((line) => samples.current.map((sample) => sample[about.figure][line] ?? null));
      chart.setData([samples.current.map((sample) => sample.at / 1000), ...values]);
    }
  };
  useEffect(() => {
    connection.call("ShowSamples").then((found) => {
      samples.current = found;
      redraw();
    }, () => {});
  }, []);
  useEffect(() => {
    if (samples.current.at(-1)?.at === overview.sample.at) return;
    samples.current.push(overview.sample);
    samples.current.splice(0, samples.current.length - KEPT);
    redraw();
  }, [overview.sample.at]);
  return html`<div class="charts">${CHARTS.map(
    (about) => html`<${Chart} key=${about.figure} about=${about} drawn=${drawn.current} onReady=${redraw} />`,
  )}</div>`;
}

function Chart({ about, drawn, onReady }) {
  const box = useRef(null);
  useEffect(() => {
    const axis = { stroke: () => colour("dim"), grid: { stroke: () => colour("line"), width: 1 } };
    const time = new Intl.DateTimeFormat("sv", { timeStyle: "medium" });
    const chart = new uPlot(
      {
        width: box.current.clientWidth,
        height: HEIGHT,
        legend: { show: false },
        cursor: { y: false },
        axes: [
          { ...axis, space: 90, values: (_, ticks) => ticks.map((tick) => time.format(tick * 1000)) },
          { ...axis, size: 55 },
        ],
        scales: { y: { range: (_, low, high) => [0, Math.max(high || 0, 1) * 1.1] } },
        series: [{}, ...about.lines.map((line, place) => ({ stroke: () => colour(place), width: 2, points: { show: false } }))],
      },
      [[], ...about.lines.map(() => [])],
      box.current,
    );
    drawn.set(about.figure, { chart, about });
    onReady();
    const resized = new ResizeObserver(([{ contentRect }]) => chart.setSize({ width: contentRect.width, height: HEIGHT }));
    resized.observe(box.current);
    return () => {
      resized.disconnect();
      drawn.delete(about.figure);
      chart.destroy();
    };
  }, []);
  return html`<figure>
    <figcaption>${about.title}:
      ${about.lines.map((line, place) => html` <span class="legend"><i class=${`colour-${place}`}>■</i> ${line}</span>`)}
    </figcaption>
    <div ref=${box} aria-hidden="true"></div>
  </figure>`;
}

// Return a colour of the style sheet, in the light or dark form that holds now.
function colour(name) {
  const probe = document.createElement("span");
  probe.className = `colour-${name}`;
  document.body.append(probe);
  const found = getComputedStyle(probe).color;
  probe.remove();
  return found;
}
