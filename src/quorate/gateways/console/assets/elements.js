// What all sections of the page are made of.

import { h } from "./libraries/preact.js";
import { useCallback, useEffect, useRef, useState } from "./libraries/hooks.js";
import htm from "./libraries/htm.js";
import { connection } from "./connection.js";

export const html = htm.bind(h);
const ROW = 36;
const FAILED_MS = 3000; // after which a call that has failed is repeated

// Return the answer of a call, again after `seconds`, when one of the given arguments changes, and
// after an error.
export function useCall(name, given = {}, { seconds = 0, when = true } = {}) {
  const [state, setState] = useState({});
  const asked = JSON.stringify(given);
  const current = useRef("");
  const load = useCallback(async () => {
    if (!when) return;
    current.current = asked;
    try {
      const result = await connection.call(name, given);
      if (current.current === asked) setState({ result, asked });
    } catch (error) {
      if (current.current === asked) setState((old) => (isDenied(error) ? { error } : { ...old, error }));
    }
  }, [name, asked, when]);
  useEffect(() => {
    load();
    let isLoading = false; // slow calls must not pile up
    const repeat = async () => {
      if (document.hidden || isLoading) return;
      isLoading = true;
      await load();
      isLoading = false;
    };
    const timer = seconds ? setInterval(repeat, seconds * 1000) : null;
    connection.addEventListener("state", load);
    return () => {
      clearInterval(timer);
      connection.removeEventListener("state", load);
    };
  }, [load, seconds]);
  useEffect(() => {
    if (!state.error) return undefined;
    const timer = setTimeout(load, FAILED_MS);
    return () => clearTimeout(timer);
  }, [state, load]);
  return { ...state, load };
}

// Return what a section shows, and a function that changes it and the page's address.
export function usePlace(section, rest) {
  const [shown, setShown] = useState(rest);
  const open = (text) => {
    history.replaceState(null, "", `#/${section}/${text.split("/").map(encodeURIComponent).join("/")}`);
    setShown(text);
  };
  return [shown, open];
}

const NARROW = matchMedia("(max-width: 60rem)");

function useNarrow() {
  const [isNarrow, setNarrow] = useState(NARROW.matches);
  useEffect(() => {
    const change = () => setNarrow(NARROW.matches);
    NARROW.addEventListener("change", change);
    return () => NARROW.removeEventListener("change", change);
  }, []);
  return isNarrow;
}

// Show rows of the same height, only those that can be seen. `columns`: [{ title, width, cell }].
export function Table({ columns: all, rows, name, onOpen, isOpen, onEnd, empty = "Nothing here." }) {
  const isNarrow = useNarrow();
  const columns = isNarrow ? all.filter((column) => !column.class?.includes("wide")) : all;
  const [view, setView] = useState({ top: 0, height: 800 });
  const body = useRef(null);
  const look = () => {
    const box = body.current;
    if (!box) return;
    setView({ top: box.scrollTop, height: box.clientHeight });
    if (onEnd && box.scrollTop + 2 * box.clientHeight >= box.scrollHeight) onEnd();
  };
  useEffect(look, [rows.length]);
  const first = Math.max(0, Math.floor(view.top / ROW) - 5);
  const last = Math.min(rows.length, Math.ceil((view.top + view.height) / ROW) + 5);
  const grid = { gridTemplateColumns: columns.map((column) => column.width || "minmax(0, 1fr)").join(" ") };
  const cells = (make) =>
    columns.map((column) => html`<span role="cell" class=${column.class || ""}>${make(column)}</span>`);
  const open = (row) => (event) => {
    if (event.type === "keydown" && event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    onOpen(row);
  };
  return html`<div class="table" role="table" aria-label=${name} aria-rowcount=${rows.length}>
    <div class="head row" role="row" style=${grid}>
      ${columns.map((column) => html`<span role="columnheader" class=${column.class || ""}>${column.title}</span>`)}
    </div>
    <div class="body" role="rowgroup" ref=${body} onScroll=${look} tabindex=${onOpen ? -1 : 0}>
      ${rows.length === 0 && html`<p class="empty">${empty}</p>`}
      <div class="all" role="presentation" style=${{ height: `${rows.length * ROW}px` }}>
        ${rows.slice(first, last).map((row, place) => html`<div
          key=${row.key ?? first + place}
          class="row ${isOpen?.(row) ? "open" : ""} ${onOpen ? "link" : ""}"
          role="row"
          aria-rowindex=${first + place + 1}
          aria-selected=${onOpen ? String(Boolean(isOpen?.(row))) : undefined}
          tabindex=${onOpen ? 0 : undefined}
          onClick=${onOpen && open(row)}
          onKeyDown=${onOpen && open(row)}
          style=${{ ...grid, top: `${(first + place) * ROW}px` }}
        >${cells((column) => column.cell(row))}</div>`)}
      </div>
    </div>
  </div>`;
}

// A button that shows why its action failed. With `ask` it asks first, and tells what it means. With
// `typed` that text must be typed, too.
export function Action({ run, ask, typed, children, class: kind = "", disabled, title }) {
  const [state, setState] = useState({});
  const [text, setText] = useState("");
  const dialog = useRef(null);
  const confirm = () => {
    setText("");
    dialog.current.showModal();
  };
  const act = async () => {
    dialog.current?.close();
    setState({ runs: true });
    try {
      await run();
      setState({});
    } catch (error) {
      setState({ error });
    }
  };
  return html`<span class="action">
    <button type="button" class=${kind} title=${title} disabled=${disabled || state.runs}
      onClick=${() => (ask ? confirm() : act())}>${children}</button>
    ${state.error && html`<${Failure} error=${state.error} />`}
    ${ask && html`<dialog ref=${dialog}>
      <p>${ask}</p>
      ${typed && html`<label class="field"><span>Type <code>${typed}</code> to confirm</span>
        <input value=${text} onInput=${(event) => setText(event.target.value)} spellcheck=${false} autocomplete="off" autocapitalize="none" /></label>`}
      <div class="buttons">
        <button type="button" onClick=${() => dialog.current.close()}>Cancel</button>
        <button type="button" class="danger" disabled=${Boolean(typed) && text !== typed} onClick=${act}>${children}</button>
      </div>
    </dialog>`}
  </span>`;
}

// Fields with a button. `run` gets their values by name; `done` is shown when it has succeeded.
export function Form({ run, button, done, children }) {
  const [state, setState] = useState({});
  const submit = async (event) => {
    event.preventDefault();
    const form = event.target;
    setState({ runs: true });
    try {
      await run(Object.fromEntries(new FormData(form)));
      for (const input of form.querySelectorAll("input")) input.value = "";
      setState({ done });
    } catch (error) {
      setState({ error });
    }
  };
  return html`<form class="fields" onSubmit=${submit}>${children}<button disabled=${state.runs}>${button}</button></form>
    ${state.done && html`<p class="good" role="status">${state.done}</p>`}
    <${Failure} error=${state.error} />`;
}

export function isDenied(error) {
  return error?.kind === "PermissionDenied";
}

// Say why a call has failed. `reading` is what it was to show: lacking the right to that is no fault.
export function Failure({ error, reading }) {
  if (!error) return null;
  if (!isDenied(error)) return html`<p class="failure" role="alert">${error.message}</p>`;
  return reading
    ? html`<p class="empty">Your roles don't allow you to see ${reading}.</p>`
    : html`<p class="failure" role="alert" title=${error.message}>Your roles don't allow this.</p>`;
}

// The detail beside a list; on narrow screens above it.
export function Detail({ title, onClose, children }) {
  const box = useRef(null);
  useEffect(() => {
    if (NARROW.matches) box.current.scrollIntoView({ block: "start" });
  }, [title]);
  return html`<aside class="detail" ref=${box} aria-label=${title}>
    <header><h2>${title}</h2><button type="button" class="plain" onClick=${onClose} aria-label="Close">✕</button></header>
    ${children}
  </aside>`;
}

// A text that takes effect when somebody stops typing.
export function Search({ value, onChange, label }) {
  const [text, setText] = useState(value);
  const timer = useRef(null);
  useEffect(() => setText(value), [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const type = (event) => {
    setText(event.target.value);
    clearTimeout(timer.current);
    const wanted = event.target.value;
    timer.current = setTimeout(() => onChange(wanted), 200);
  };
  return html`<label class="search">${label}
    <input type="search" value=${text} onInput=${type} spellcheck=${false} autocapitalize="none" />
  </label>`;
}

export function bytes(count) {
  if (count === null || count === undefined) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; count >= 1024 && unit < units.length - 1; unit++) count /= 1024;
  return `${count.toFixed(unit && count < 100 ? 1 : 0)} ${units[unit]}`;
}

export function number(value) {
  return value === null || value === undefined ? "–" : value.toLocaleString("en");
}

export function count(value, what) {
  return `${number(value)} ${what}${value === 1 ? "" : "s"}`;
}

export function ago(at, now = Date.now()) {
  if (!at) return "–";
  const seconds = Math.max(0, Math.round((now - at) / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  return `${Math.floor(seconds / 86400)} days`;
}

export function clock(at) {
  return at ? new Date(at).toLocaleString("sv") : "–";
}
