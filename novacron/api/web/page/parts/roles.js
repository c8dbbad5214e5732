// The roles of users in projects and of the provider's groups: their tables and dialogs.

import { call, get, path, post } from "./api.js";
import { confirm, field, openForm, select } from "./forms.js";
import { sendUnlessLastAdministrator } from "./last-administrator.js";
import { loadProjects } from "./projects.js";
import { actionButton, link } from "./widgets.js";

const PROJECT_ROLES = [["viewer", "viewer: read-only"], ["operator", "operator: manages VMs and opens consoles"]];
export const CLUSTER_ROLES = [
  ["viewer", "viewer: read-only"],
  ["operator", "operator: manages VMs and nodes"],
  ["admin", "admin: also manages projects, users and tokens"],
];

const changedGroup = (name, changes) => ({ group: (one) => (one.name === name ? { ...one, ...changes } : one) });
const projectChoices = (projects) => projects.map(({ name }) => [name, name]);

/** Open the dialog that gives a user a role, in `project` if given. */
export async function grantRole(project) {
  const [{ users }, projects] = await Promise.all([get("/users"), loadProjects()]);
  if (!users.length) throw new Error("There are no users yet. Add one under Users, or map a group of the identity provider or the directory.");
  const fields = [
    select("User", "user", users.map(({ name }) => [name, name])),
    select("Project", "project", projectChoices(projects), project),
    select("Role", "role", PROJECT_ROLES, null, { hint: "It replaces the user's own role in that project, and applies at once" }),
  ];
  const { form } = openForm("Grant role", "Grant", fields, ({ user, ...grant }) => post(path`/users/${user}/grants`, grant));
  // The dialog's default must not demote anybody.
  function showPresentRole() {
    const { user, project: chosen, role } = form.elements;
    const present = users.find(({ name }) => name === user.value).grants.find((one) => one.project === chosen.value);
    if (!roleIsChosen) role.value = present?.role ?? "viewer";
  }
  let roleIsChosen = false;
  form.onchange = ({ target }) => (target.name === "role" ? (roleIsChosen = true) : showPresentRole());
  showPresentRole();
}

/** Open the dialog that gives a group a role: in `project`, or else wherever the user chooses. */
export async function mapGroup(project) {
  const projects = projectChoices(await loadProjects());
  const fields = [
    field("Group", "group", { required: true, hint: "Exactly as the identity provider or the directory reports it, letter case included" }),
    project ? select("Project", "project", projects, project) : select("Project", "project", [["", "The whole cluster"], ...projects]),
    select("Role", "role", project ? PROJECT_ROLES : [...PROJECT_ROLES, ["admin", "admin: only in the whole cluster"]]),
  ];
  openForm("Map group", "Map", fields, (request) => {
    const send = () => post("/groups/map", request);
    return request.project ? send() : sendUnlessLastAdministrator("Map", changedGroup(request.group, { role: request.role }), send);
  });
}

const revokeGrant = ({ holder, project, role }) =>
  confirm(`Revoke the role of ${holder.name}`, "Revoke", `${holder.name} loses the role ${role} in ${project} at once. A role from a group stays.`, () =>
    call("DELETE", path`/users/${holder.name}/grants/${project}`),
  );

function unmapGroup({ holder, project, role }) {
  const lost = project ? `the role ${role} in ${project}` : `the role ${role} in the cluster`;
  // The node cannot take away only the role in the cluster.
  const others = project ? [] : holder.grants.map((one) => one.project);
  const consequence = `Its members lose ${lost}${others.length ? `, and the group's roles in ${others.join(", ")},` : ""} at once.`;
  const send = () => post("/groups/unmap", { group: holder.name, project });
  const left = project ? { grants: holder.grants.filter((one) => one.project !== project) } : { role: null, grants: [] };
  confirm(`Unmap ${holder.name}`, "Unmap", consequence, () => sendUnlessLastAdministrator("Unmap", changedGroup(holder.name, left), send));
}

const toRow = (holder) => (grant) => ({ ...grant, holder, id: `${grant.project} ${holder.name}` });

export const grantRows = (users) => users.flatMap((one) => one.grants.map(toRow(one)));
export const groupRows = (groups) => groups.flatMap((one) => [...(one.role ? [{ project: null, role: one.role }] : []), ...one.grants].map(toRow(one)));

export const PROJECT_COLUMN = {
  title: "Project",
  value: ({ project }) => project ?? "The whole cluster",
  cell: ({ project }) => (project ? link(project, "projects", project) : "The whole cluster"),
};

const roleColumns = (title, verb, remove) => [
  { title, long: true, value: ({ holder }) => holder.name },
  PROJECT_COLUMN,
  { title: "Role", value: ({ role }) => role },
  { end: true, cell: (one) => actionButton(verb, () => remove(one)) },
];

export const GRANT_COLUMNS = roleColumns("User", "Revoke", revokeGrant);
export const GROUP_COLUMNS = roleColumns("Group", "Unmap", unmapGroup);
