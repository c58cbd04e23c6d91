// Files: browse, upload and download them.

import { useEffect, useRef, useState } from "./libraries/hooks.js";
import { CallError, connection } from "./connection.js";
import { Action, bytes, clock, Failure, html, isDenied, Table, usePlace } from "./elements.js";

const COLUMNS = [
  { title: "Name", class: "text", cell: (row) => (row.kind === "directory" ? `${row.name}/` : row.name) },
  { title: "Size", width: "7rem", class: "number", cell: (row) => (row.kind === "directory" ? "" : bytes(row.size)) },
  { title: "Changed", width: "11rem", class: "wide", cell: (row) => clock(row.modified) },
];

export function Files({ rest, state }) {
  const [path, setPath] = usePlace("files", rest);
  const [files, setFiles] = useState({ files: [], more: false });
  const [error, setError] = useState(null);
  const [unlisted, setUnlisted] = useState(null);
  const [open, setOpen] = useState(null);
  const [progress, setProgress] = useState("");
  const input = useRef(null);
  const join = (name) => (path ? `${path}/${name}` : name);
  const load = async (after = "") => {
    try {
      const found = await connection.call("ListFiles", { path, after });
      setUnlisted(null);
      setFiles((old) => ({ ...found, files: after ? [...old.files, ...found.files] : found.files }));
    } catch (failure) {
      setUnlisted(failure);
      if (!after) setFiles({ files: [], more: false });
    }
  };
  useEffect(() => {
    setOpen(null);
    setError(null);
    load();
  }, [path]);
  const more = () => {
    if (files.more && !files.loading) {
      files.loading = true;
      load(files.files.at(-1).name);
    }
  };
  const upload = async (given) => {
    setError(null);
    try {
      for (const file of given) {
        setProgress(`Uploading ${file.name} (${bytes(file.size)}) …`);
        const answer = await fetch(await connection.call("OpenTransfer", { path: join(file.name) }), { method: "PUT", body: file });
        if (!answer.ok) throw new CallError(await answer.text(), answer.headers.get("X-Error"));
      }
    } catch (failure) {
      setError(failure);
    }
    setProgress("");
    load();
  };
  const download = async (row) => {
    const link = document.createElement("a");
    link.href = await connection.call("OpenTransfer", { path: join(row.name) });
    link.download = row.name;
    link.click();
  };
  const act = (name, given) => async () => {
    await connection.call(name, given);
    setError(null);
    setOpen(null);
    await load();
  };
  const names = path ? path.split("/") : [];
  const top = html`<h1>Files</h1>
    <nav class="path" aria-label="Directory">
      <button type="button" class="plain" onClick=${() => setPath("")}>all files</button>
      ${names.map((name, place) => html`<span>/</span><button type="button" class="plain"
        onClick=${() => setPath(names.slice(0, place + 1).join("/"))}>${name}</button>`)}
    </nav>
    <${Failure} error=${unlisted} reading=${path ? "this directory" : "files"} />`;
  if (isDenied(unlisted)) return top;
  return html`${top}
    <div class="tools">
      ${path && html`<button type="button" onClick=${() => input.current.click()}>Upload</button>`}
      <input type="file" multiple hidden ref=${input} onChange=${(event) => upload([...event.target.files])} />
      <form onSubmit=${(event) => {
        event.preventDefault();
        const name = new FormData(event.target).get("name").trim();
        if (name) act("MakeDirectory", { path: join(name) })().then(() => event.target.reset(), setError);
      }}><input name="name" aria-label="Name of a new directory" placeholder="new directory" spellcheck=${false} /> <button>Create</button></form>
      <span class="note" role="status">${progress}</span>
    </div>
    <${Failure} error=${error} />
    <${Table} name="Files" columns=${COLUMNS} rows=${files.files.map((row) => ({ ...row, key: row.name }))} onEnd=${more}
      onOpen=${(row) => (row.kind === "directory" ? setPath(join(row.name)) : setOpen(row))}
      isOpen=${(row) => row.name === open?.name} empty=${path || state.root ? "This directory is empty." : "Your roles don't allow you to see any directories."} />
    ${open && html`<div class="tools chosen"><b>${open.name}</b>
      <${Action} run=${() => download(open)}>Download</${Action}>
      <${Action} class="danger" run=${act("RemovePath", { path: join(open.name) })} ask=${`Remove ${open.name}?`}>Remove</${Action}>
    </div>`}
    ${names.length > 0 && !unlisted && html`<div class="tools"><${Action} class="danger"
      run=${async () => {
        await connection.call("RemovePath", { path });
        setPath(names.slice(0, -1).join("/"));
      }}
      ask=${`Remove the directory ${path} and everything in it?`}>Remove this directory</${Action}></div>`}`;
}
