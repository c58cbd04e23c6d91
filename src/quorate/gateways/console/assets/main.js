// The page: its frame, the login, and the section that the address names.

import { render } from "./libraries/preact.js";
import { useEffect, useState } from "./libraries/hooks.js";
import { connection } from "./connection.js";
import { Failure, html } from "./elements.js";
import { Cluster } from "./cluster.js";
import { Keys } from "./keys.js";
import { Recipes } from "./recipes.js";
import { Maps } from "./maps.js";
import { Databases } from "./databases.js";
import { Files } from "./files.js";
import { Topics } from "./topics.js";
import { Znodes } from "./znodes.js";
import { Transactions } from "./transactions.js";
import { Tasks } from "./tasks.js";
import { Users } from "./users.js";

const SECTIONS = {
  cluster: ["Cluster", Cluster],
  keys: ["Keys", Keys],
  recipes: ["Locks and recipes", Recipes],
  maps: ["Maps", Maps],
  databases: ["Databases", Databases],
  files: ["Files", Files],
  topics: ["Topics", Topics],
  znodes: ["Znodes", Znodes],
  tasks: ["Tasks", Tasks],
  transactions: ["Transactions", Transactions],
  users: ["Users", Users],
};

function place() {
  const [section, ...rest] = location.hash.replace(/^#\/?/, "").split("/");
  return { wanted: section, rest: decoded(rest.join("/")) };
}

function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function Page() {
  const [state, setState] = useState(null);
  const [overview, setOverview] = useState(null);
  const [lost, setLost] = useState(false);
  const [{ wanted, rest }, setPlace] = useState(place);
  useEffect(() => {
    const listeners = {
      state: (event) => {
        setLost(false);
        setState((old) => ({ ...old, ...event.detail }));
      },
      overview: (event) => {
        setLost(false);
        setOverview(event.detail.overview);
      },
      lost: () => setLost(true),
    };
    for (const [name, listener] of Object.entries(listeners)) connection.addEventListener(name, listener);
    addEventListener("hashchange", () => setPlace(place()));
    connection.open();
  }, []);
  // Without a node, there are only some sections.
  const offered = state?.sections ?? Object.keys(SECTIONS);
  const section = offered.includes(wanted) ? wanted : offered[0];
  const [title, Section] = SECTIONS[section];
  useEffect(() => {
    document.title = `${title} – Quorate`;
  }, [title]);
  const leader = overview?.nodes.find((node) => node.leads);
  return html`
    <header class="top">
      <img src="/console/icon.svg" alt="" width="24" height="24" />
      <strong>Quorate</strong>
      <span class="state" role="status">${
        lost
          ? html`<b class="bad">${state?.engine ? "quorate console is not responding." : "This node is not responding. Looking for another one …"}</b>`
          : state?.engine ?? (overview && !state?.login && (leader ? html`<b class="good">${leader.name}</b> leads` : html`<b class="bad">no leader</b>`))
      }</span>
      ${state?.user && html`<span class="user">${state.user}</span>
        <button type="button" class="plain" onClick=${() => connection.logOut()}>Log out</button>`}
    </header>
    <nav aria-label="Sections">
      ${offered.map(
        (key) => html`<a href=${`#/${key}`} aria-current=${key === section ? "page" : undefined}>${SECTIONS[key][0]}</a>`,
      )}
    </nav>
    <main>
      ${state === null && !lost && html`<p class="empty">Connecting …</p>`}
      ${state?.login && html`<${LogIn} />`}
      ${state && !state.login && (section === "cluster" || state.data
        ? html`<${Section} key=${`${section}/${rest}`} overview=${overview} state=${state} rest=${rest} />`
        : html`<${Closed} />`)}
    </main>`;
}

function LogIn() {
  const [error, setError] = useState(null);
  const submit = async (event) => {
    event.preventDefault();
    const form = new FormData(event.target);
    try {
      await connection.logIn({ user: form.get("user"), password: form.get("password") });
    } catch (failure) {
      setError(failure);
    }
  };
  const isOpen = location.protocol === "http:" && !["localhost", "127.0.0.1", "[::1]"].includes(location.hostname);
  return html`<form class="login" onSubmit=${submit}>
    <h1>Log in</h1>
    <label>User <input name="user" autocomplete="username" required autofocus autocapitalize="none" /></label>
    <label>Password <input name="password" type="password" autocomplete="current-password" /></label>
    <button>Log in</button>
    <${Failure} error=${error} />
    ${isOpen && html`<p class="note">This connection is not encrypted: others in your network can read the
      password. Use an SSH tunnel, or a proxy with a certificate.</p>`}
  </form>`;
}

function Closed() {
  return html`<section class="empty">
    <h1>Viewing data requires a login</h1>
    <p>Anyone who can reach this page can see the state of the cluster. To see data here, too, add users and run
      <code>quorate auth enable</code>. Or start the nodes with <code>--console open</code>, if only people who may
      see and change everything can reach this page.</p>
  </section>`;
}

render(html`<${Page} />`, document.body);
