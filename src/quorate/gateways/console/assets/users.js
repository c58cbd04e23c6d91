// Users, roles and their permissions, and the switch for all accounts.

import { useState } from "./libraries/hooks.js";
import { connection, shown } from "./connection.js";
import { Action, count, Detail, Failure, Form, html, Table, useCall } from "./elements.js";

const ACCESS = ["read", "write", "read and write"];
// For each kind: its name in the form, the label of its name, and what a permission is on.
const KINDS = {
  prefix: ["keys with a prefix", "Prefix (empty: all keys)", (name) => (name ? `the keys that begin with ${name}` : "all keys")],
  key: ["one key", "Key", (name) => `the key ${name}`],
  map: ["a map", "Map (empty: all)", (name) => (name ? `the map ${name}` : "all maps")],
  database: ["a database", "Database (empty: all)", (name) => (name ? `the database ${name}` : "all databases")],
  directory: ["a top directory", "Top directory", (name) => `the top directory ${name}`],
  transactions: ["transactions", "Names begin with (empty: all)", (name) => (name ? `the transactions that begin with ${name}` : "all transactions")],
};
const READ_TO_WRITE = ["database", "directory", "transactions"];
const USERS = [
  { title: "User", class: "text", cell: (row) => row.name },
  { title: "Roles", class: "text", cell: (row) => row.roles.join(", ") || "–" },
  { title: "Logs in with", width: "10rem", class: "wide", cell: (row) => (row.password ? "password" : "certificate or token") },
];
const ROLES = [
  { title: "Role", class: "text", cell: (row) => row.name },
  { title: "Allows", class: "text", cell: (row) => (row.name === "root" ? "everything" : count(row.permissions.length, "permission")) },
];

function describe({ kind, name, access, end }) {
  const on = kind === "range" ? `the keys from ${shown(name)}${end ? ` up to ${shown(end)}` : " on"}` : KINDS[kind][2](shown(name));
  return `${ACCESS[access]} ${on}`;
}

export function Users({ state }) {
  const { result, error, load } = useCall("ShowAccounts", {}, { seconds: 5 });
  const [open, setOpen] = useState({});
  const change = async (name, given) => {
    await connection.call(name, given);
    await load();
  };
  if (!result) return html`<h1>Users and roles</h1><${Failure} error=${error} />`;
  const { users, roles, complete } = result;
  const user = users.find((each) => each.name === open.user);
  const role = roles.find((each) => each.name === open.role);
  const shared = { change, complete, onClose: () => setOpen({}) };
  const keyed = (rows) => rows.map((row) => ({ ...row, key: row.name }));
  return html`<h1>Users and roles</h1>
    <${Failure} error=${error} />
    ${complete
      ? html`<${Switch} accounts=${result} isOpen=${state.open} />`
      : html`<p class="note">You see yourself and your roles. Only users with the root role can see and change the others.</p>`}
    <h2>Users</h2>
    ${complete && html`<${Form} button="Add user" run=${(given) => change("ChangeUser", { action: "add", ...given })}>
      <label>New user <input name="user" required autocomplete="off" autocapitalize="none" spellcheck=${false} /></label>
      <label>Password (empty: use a certificate or token) <input name="password" type="password" autocomplete="new-password" /></label>
    </${Form}>`}
    <div class="split">
      <${Table} name="Users" columns=${USERS} rows=${keyed(users)} empty="There are no users yet."
        onOpen=${(row) => setOpen({ user: row.name })} isOpen=${(row) => row.name === open.user} />
      ${user && html`<${User} key=${user.name} user=${user} roles=${roles} isSelf=${user.name === state.user} ...${shared} />`}
    </div>
    <h2 class="further">Roles</h2>
    ${complete && html`<${Form} button="Add role" run=${(given) => change("ChangeRole", { action: "add", ...given })}>
      <label>New role <input name="role" required autocomplete="off" autocapitalize="none" spellcheck=${false} /></label>
    </${Form}>`}
    <div class="split">
      <${Table} name="Roles" columns=${ROLES} rows=${keyed(roles)} empty="The only role is root, which allows everything."
        onOpen=${(row) => setOpen({ role: row.name })} isOpen=${(row) => row.name === open.role} />
      ${role && html`<${Role} key=${role.name} role=${role} ...${shared} />`}
    </div>`;
}

function Switch({ accounts, isOpen }) {
  const run = () => connection.call("SwitchAccounts", { on: !accounts.enabled });
  if (accounts.enabled) {
    const here = isOpen ? "So can anyone who can reach this page." : "This page then shows no data, and only quorate auth enable turns them on again.";
    return html`<div class="tools"><span>Accounts are <b>on</b>: every client must log in.</span>
      <${Action} class="danger" run=${run} typed="off"
        ask=${`Turn accounts off? Every client that reaches a node can then read, change and delete all data, without a login. ${here}`}
      >Turn accounts off</${Action}></div>`;
  }
  const root = accounts.users.find((each) => each.name === "root" && each.roles.includes("root"));
  const locked = root && !root.password ? " The user root has no password, so it can't log in on this page." : "";
  return html`<div class="tools"><span>Accounts are <b>off</b>: every client may do everything.</span>
    <${Action} class="danger" run=${run} typed="on" disabled=${!root}
      ask=${`Turn accounts on? Programs without a login are refused at once, and you must log in here. Only users with the role root can undo this.${locked}`}
    >Turn accounts on</${Action}>
    ${!root && html`<span class="note">First add a user named root, and grant it the root role.</span>`}</div>`;
}

function User({ user, roles, isSelf, complete, change, onClose }) {
  const act = (action) => (given) => change("ChangeUser", { action, user: user.name, ...given });
  const others = [...new Set([...roles.map((role) => role.name), "root"])].filter((name) => !user.roles.includes(name));
  return html`<${Detail} title=${user.name} onClose=${onClose}>
    ${user.roles.length === 0 && html`<p class="note">Without a role, this user can't do anything.</p>`}
    <ul class="clients">${user.roles.map((role) => html`<li key=${role}>${role}${" "}
      ${complete && html`<${Action} run=${() => act("revoke")({ role })}
        ask=${isSelf && role === "root" && "Give up the role root? You can't grant it to yourself again."}>Revoke</${Action}>`}</li>`)}</ul>
    ${complete && others.length > 0 && html`<${Form} button="Grant role" run=${act("grant")}>
      <label>Role <select name="role">${others.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}</select></label>
    </${Form}>`}
    ${complete && user.password && html`<${Form} button="Change password" run=${act("password")} done="The password was changed, and the user's logins have ended.">
      <label>New password <input name="password" type="password" required autocomplete="new-password" /></label>
    </${Form}>`}
    ${complete && html`<div class="buttons"><${Action} class="danger" run=${act("delete")}
      ask=${`Delete the user ${user.name}? Its logins and access keys end at once.`}>Delete user</${Action}></div>`}
  </${Detail}>`;
}

function Role({ role, complete, change, onClose }) {
  const [kind, setKind] = useState("prefix");
  const grant = (given) => change("GrantPermission", { role: role.name, kind, name: given.name, access: Number(given.access) });
  return html`<${Detail} title=${role.name} onClose=${onClose}>
    ${role.permissions.length === 0 && html`<p class="note">This role allows ${role.name === "root" ? "everything" : "nothing"}.</p>`}
    <ul class="clients">${role.permissions.map((each) => html`<li key=${`${each.start} ${each.end}`}>${describe(each)}${" "}
      ${complete && html`<${Action} run=${() => change("RevokePermission", { role: role.name, start: each.start, end: each.end })}>Revoke</${Action}>`}</li>`)}</ul>
    ${complete && html`<${Form} button="Grant permission" run=${grant}>
      <label>On <select name="kind" value=${kind} onChange=${(event) => setKind(event.target.value)}>
        ${Object.entries(KINDS).map(([value, [text]]) => html`<option value=${value}>${text}</option>`)}</select></label>
      <label>${KINDS[kind][1]} <input name="name" autocomplete="off" autocapitalize="none" spellcheck=${false} /></label>
      <label>Access <select name="access">${ACCESS.map((text, value) => (text === "write" && READ_TO_WRITE.includes(kind)
        ? null
        : html`<option key=${value} value=${value}>${text}</option>`))}</select></label>
    </${Form}>
    <div class="buttons"><${Action} class="danger" run=${() => change("ChangeRole", { action: "delete", role: role.name })}
      ask=${`Delete the role ${role.name}? Its users will lose its permissions.`}>Delete role</${Action}></div>`}
  </${Detail}>`;
}
