// People: users, their roles in projects, the roles of the provider's groups, and open logins.

import { call, get, path } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { dateTime, formatRoles } from "../parts/format.js";
import { confirm, openOnce } from "../parts/forms.js";
import { GRANT_COLUMNS, grantRole, grantRows, GROUP_COLUMNS, groupRows, mapGroup } from "../parts/roles.js";
import { Listing } from "../parts/table.js";
import { addUser, editUser, isSelf, removeUser, resetUser } from "../parts/user-forms.js";
import { actionButton, badge, heading, note, warning } from "../parts/widgets.js";

const isOut = (one) => (one.directory_state ?? "active") !== "active";
const state = (one) => (one.disabled || isOut(one) ? "disabled" : "enabled");
// No role applies to a disabled user, but their own ones return with them.
const roles = (one) => formatRoles(one.disabled ? { cluster_role: one.role, projects: one.grants } : one);
const password = (one) => (one.has_temporary_password ? "Temporary password" : "Password");
const proof = (one) => (one.source === "provider" ? "Identity provider" : `${one.source === "directory" ? "Directory" : password(one)}${one.has_totp ? " and code" : ""}`);

const USER_COLUMNS = [
  { title: "Name", value: (one) => one.name, cell: (one) => [one.name, note(isSelf(one) && "You")] },
  { title: "State", value: state, cell: (one) => [badge(state(one)), note(isOut(one) && `In the directory: ${one.directory_state}`)] },
  {
    title: "Roles",
    long: true,
    value: roles,
    cell: (one) => [roles(one) || "None: cannot log in", note(one.groups.length > 0 && `Groups: ${one.groups.join(", ")}`)],
  },
  { title: "Groups", unlisted: true, value: (one) => one.groups.join(", ") },
  { title: "Logs in with", minor: true, value: proof },
  { title: "Last login", minor: true, value: (one) => one.last_login_at ?? 0, cell: (one) => dateTime(one.last_login_at) },
  {
    end: true,
    cell: (one) => [
      actionButton("Edit", () => editUser(one)),
      // Resetting oneself would end the login. Account does the same, and keeps it.
      one.source !== "provider" && !isSelf(one) && actionButton("Reset", () => resetUser(one)),
      actionButton("Remove", () => removeUser(one)),
    ],
  },
];

function revokeLogin(login) {
  const own = login.current ? " It is your own, so you will be logged out." : "";
  confirm(`Revoke the login of ${login.user}`, "Revoke", `The login from ${login.address} ends, with its open consoles.${own}`, () =>
    call("DELETE", path`/logins/${login.id}`),
  );
}

const LOGIN_COLUMNS = [
  { title: "User", value: (login) => login.user, cell: (login) => [login.user, note(login.current && "Current session")] },
  { title: "ID", minor: true, value: (login) => login.id },
  { title: "Client", value: (login) => login.client },
  { title: "Address", value: (login) => login.address },
  { title: "Opened", minor: true, value: (login) => login.created_at, cell: (login) => dateTime(login.created_at) },
  { title: "Expires", minor: true, value: (login) => login.expires_at, cell: (login) => dateTime(login.expires_at) },
  { end: true, cell: (login) => actionButton("Revoke", () => revokeLogin(login)) },
];

const TABS = {
  Users: {
    columns: USER_COLUMNS,
    load: async () => ({ rows: (await get("/users")).users }),
    action: ["Add user", addUser],
    none: "No users yet. Those of the identity provider or the directory appear at their first login.",
  },
  Grants: {
    columns: GRANT_COLUMNS,
    load: async () => ({ rows: grantRows((await get("/users")).users) }),
    action: ["Grant role", grantRole],
    none: "No user has a role of their own in a project.",
  },
  Groups: {
    columns: GROUP_COLUMNS,
    async load() {
      const [{ groups }, { provider, directory }] = await Promise.all([get("/groups"), get("/login")]);
      return { rows: groupRows(groups), problem: !provider && !directory && "Groups have no members until an identity provider or a directory is set with: novacron provider set, or novacron directory set" };
    },
    action: ["Map group", mapGroup],
    none: "No group of the identity provider or the directory has a role.",
  },
  Logins: {
    columns: LOGIN_COLUMNS,
    load: async () => ({ rows: (await get("/logins")).logins }),
    none: "Nobody is logged in. Sessions of tokens are not listed.",
  },
};

export default (requestedTab) => {
  const tab = Object.keys(TABS).find((name) => name.toLowerCase() === requestedTab) ?? "Users";
  const { columns, load, action: [verb, open] = [], none } = TABS[tab];
  const listing = new Listing(tab.toLowerCase(), columns, columns[0].title);
  const tabLink = (name) => h("a", { href: `#/users/${name.toLowerCase()}`, "aria-current": name === tab && "page" }, name);
  return {
    title: tab,
    load,
    render: ({ rows, problem }) => [
      heading(tab, verb && actionButton(verb, () => openOnce(open), "primary")),
      h("nav", { class: "tabs", "aria-label": "People" }, Object.keys(TABS).map(tabLink)),
      problem && warning(problem),
      listing.render(rows, none),
    ],
  };
};
