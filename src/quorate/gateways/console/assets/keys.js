// Browse keys as folders, read and edit their values, see their history, and watch them change.

import { useEffect, useRef, useState } from "./libraries/hooks.js";
import { asText, connection, fromArray, shown, toArray, toBytes } from "./connection.js";
import { Action, ago, bytes, clock, count, Detail, Failure, html, isDenied, number, Search, Table, useCall, usePlace } from "./elements.js";

const COLUMNS = [
  { title: "Key", cell: (row) => (row.folder ? html`<b>${shown(row.key)}</b>` : shown(row.key)), class: "text" },
  { title: "Versions", width: "6rem", class: "number", cell: (row) => (row.folder ? "folder" : number(row.version)) },
  { title: "Revision", width: "7rem", class: "number wide", cell: (row) => (row.folder ? "" : number(row.revision)) },
  { title: "Lease", width: "10rem", class: "wide", cell: (row) => (row.folder ? "" : row.lease || "–") },
];

const NOTHING = { rows: [], next: null, count: 0 };

// Return the folders that a prefix is in, the outermost first.
function foldersOf(prefix) {
  const array = [...toArray(prefix)];
  const ends = array.flatMap((byte, place) => (byte === 47 ? [place + 1] : []));
  return ends.map((end, place) => ({ key: fromArray(array.slice(0, end)), name: shown(fromArray(array.slice(ends[place - 1] ?? 0, end))) }));
}

export function Keys({ rest }) {
  const [text, setText] = usePlace("keys", rest);
  const [prefix, setPrefix] = useState(toBytes(rest)); // the name of a folder need not be text
  const [pages, setPages] = useState(NOTHING);
  const [error, setError] = useState(null);
  const [open, setOpen] = useState(null);
  const [changed, setChanged] = useState(0);
  const reading = useRef(null);
  const enter = (key) => {
    setText(asText(key) ?? shown(key));
    setPrefix(key);
  };
  // Read `wanted` rows after those that are `kept`. A later call replaces this one.
  const load = async (kept, start, wanted) => {
    const call = (reading.current = { start });
    try {
      let found = { rows: kept, next: start };
      do {
        const page = await connection.call("ListFolder", { prefix, start: found.next, limit: kept.length + wanted - found.rows.length });
        if (reading.current !== call) return;
        found = { ...page, rows: [...found.rows, ...page.rows] };
      } while (found.next && found.rows.length < kept.length + wanted);
      setError(null);
      setPages(found);
    } catch (failure) {
      if (reading.current !== call) return;
      setError(failure);
    }
    reading.current = null;
    if (call.isOutdated) setChanged((times) => times + 1);
  };
  useEffect(() => {
    setPages(NOTHING);
    load([], "", 200);
    let waiting = null;
    const change = () => {
      if (document.hidden) return;
      waiting ??= setTimeout(() => {
        waiting = null;
        setChanged((times) => times + 1);
      }, 200);
    };
    const follow = () => connection.call("FollowWrites", { on: true }).then(change, () => {});
    follow();
    connection.addEventListener("written", change);
    connection.addEventListener("state", follow);
    return () => {
      connection.call("FollowWrites", { on: false }).catch(() => {});
      connection.removeEventListener("written", change);
      connection.removeEventListener("state", follow);
      clearTimeout(waiting);
    };
  }, [prefix]);
  useEffect(() => {
    if (reading.current) reading.current.isOutdated = changed > 0;
    else load([], "", Math.max(200, pages.rows.length));
  }, [changed]);
  const more = () => {
    if (!pages.next) return;
    if (reading.current?.start !== pages.next) load(pages.rows, pages.next, 500);
  };
  return html`<h1>Keys</h1>
    <nav class="path" aria-label="Folder">
      <button type="button" class="plain" onClick=${() => enter("")}>all keys</button>
      ${foldersOf(prefix).map((folder) => html`<button type="button" class="plain" onClick=${() => enter(folder.key)}>${folder.name}</button>`)}
    </nav>
    <div class="tools">
      <${Search} label="Begins with" value=${text} onChange=${(typed) => enter(toBytes(typed))} />
      <span class="note">${count(pages.count, "key")}</span>
      ${!isDenied(error) && html`<button type="button" onClick=${() => setOpen({ isNew: true })}>New key</button>`}
    </div>
    <${Failure} error=${error} reading=${text ? "keys that begin with this" : "keys"} />
    <div class="split" hidden=${isDenied(error)}>
      <${Table} key=${prefix} name="Keys" columns=${COLUMNS} rows=${pages.rows} onEnd=${more}
        onOpen=${(row) => (row.folder ? enter(row.key) : setOpen({ key: row.key }))}
        isOpen=${(row) => !row.folder && row.key === open?.key} empty=${pages === NOTHING ? "" : "No keys have this prefix."} />
      ${open && html`<${Key} key=${open.key ?? ""} id=${open.key} prefix=${text} changed=${changed}
        onClose=${() => setOpen(null)} onWritten=${(key) => setOpen({ key })} />`}
    </div>`;
}

function Key({ id, prefix, changed, onClose, onWritten }) {
  const [revision, setRevision] = useState(0);
  const found = useCall("ReadKey", { key: id ?? "", revision }, { when: Boolean(id) });
  const versions = useCall("ListVersions", { key: id ?? "" }, { when: Boolean(id) });
  const [edited, setEdited] = useState(null);
  const [name, setName] = useState(prefix);
  useEffect(() => {
    found.load();
  }, [changed]);
  const value = found.result;
  useEffect(() => {
    if (!revision) versions.load();
  }, [value?.revision]);
  const text = value ? asText(value.value) : "";
  const isText = text !== null;
  const gone = id && "result" in found && value === null;
  const base = edited?.base ?? value?.revision ?? 0;
  const write = async () => {
    const key = id ?? toBytes(name);
    const value = toBytes(pretty(text) === text ? edited.text : compact(edited.text));
    const done = await connection.call("WriteKey", { key, value, expected: id ? base : 0 });
    if (!done.written) {
      throw new Error(id ? "Somebody has changed this key in the meantime. Check its new value first." : "This key already exists.");
    }
    await found.load(); // otherwise the field shows the old value until the node reports the write
    setEdited(null);
    onWritten(key);
  };
  const remove = async () => {
    const done = await connection.call("DeleteKey", { key: id, expected: value.revision });
    if (!done.written) throw new Error("Somebody has changed this key in the meantime.");
    onClose();
  };
  return html`<${Detail} title=${id ? shown(id) : "New key"} onClose=${onClose}>
    <${Failure} error=${found.error} />
    ${!id && html`<label>Key <input value=${name} onInput=${(event) => setName(event.target.value)} spellcheck=${false} /></label>`}
    ${gone && html`<p class="bad">This key does not exist.</p>`}
    ${value && html`<p class="note">Written ${value.at ? html`${ago(value.at)} ago, ` : ""}revision ${number(value.revision)},
      ${" "}${bytes(toArray(value.value).length)}${value.lease && html`, expires with lease ${value.lease}`}
      ${revision !== 0 && html` – <b>an earlier version</b> <button type="button" class="plain" onClick=${() => setRevision(0)}>show the newest</button>`}</p>`}
    ${value && !isText && html`<pre class="hex">${hex(toArray(value.value))}</pre>`}
    ${(!id || (value && isText)) && html`<textarea aria-label="Value" spellcheck=${false} readonly=${revision !== 0}
      value=${edited?.text ?? pretty(text)}
      onInput=${(event) => setEdited({ text: event.target.value, base })}></textarea>`}
    ${edited && value && base !== value.revision && html`<p class="bad">Somebody has changed this key since you began.</p>`}
    <div class="buttons">
      <${Action} run=${write} disabled=${!edited && Boolean(id)}>Save</${Action}>
      ${edited && html`<button type="button" onClick=${() => setEdited(null)}>Discard</button>`}
      ${value && !revision && html`<${Action} class="danger" run=${remove} ask=${`Delete ${shown(id)}? Programs that use it will no longer find it.`}>Delete</${Action}>`}
    </div>
    ${versions.result?.length > 0 && html`<h3>History</h3><ol class="versions">${versions.result.map((each) => html`<li>
      <button type="button" class="plain" aria-pressed=${String(revision === each.revision)} onClick=${() => setRevision(each.revision)}>
        version ${each.version}</button> ${each.at ? clock(each.at) : `revision ${number(each.revision)}`}, ${bytes(each.size)}</li>`)}</ol>`}
  </${Detail}>`;
}

// Show JSON in lines, but only if JavaScript would write it as it is.
function pretty(text) {
  if (!/^[{[]/.test(text)) return text;
  return compact(text) === text ? JSON.stringify(JSON.parse(text), null, 2) : text;
}

function compact(text) {
  try {
    return JSON.stringify(JSON.parse(text));
  } catch {
    return text;
  }
}

function hex(array) {
  const lines = [];
  for (let start = 0; start < Math.min(array.length, 4096); start += 16) {
    const part = [...array.slice(start, start + 16)];
    const numbers = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const letters = part.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${numbers.padEnd(47)}  ${letters}`);
  }
  return lines.join("\n");
}
