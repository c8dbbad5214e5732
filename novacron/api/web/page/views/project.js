// One project: its use against its quota, its rules, and for administrators its members.
// It is also the overview of a member, which begins with the problems of their VMs.

import { get, getOptional, user } from "../parts/api.js";
import { paceFor } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { dateTime } from "../parts/format.js";
import { openOnce } from "../parts/forms.js";
import { loadMembers, membersCard } from "../parts/members.js";
import { adminButton } from "../parts/network-forms.js";
import { DELETE_BACKUPS, deleteProject, editProject, HOST_ACCESS, projectPath, renameProject } from "../parts/project-forms.js";
import { chooseProject, DEFAULT_PROJECT, isMember, loadProjects, projectRecord } from "../parts/projects.js";
import { quotaTiles } from "../parts/quota.js";
import { GRANT_COLUMNS, grantRole, grantRows, GROUP_COLUMNS, groupRows, mapGroup, PROJECT_COLUMN } from "../parts/roles.js";
import { table } from "../parts/table.js";
import { createVm } from "../parts/vm-forms.js";
import { loadProblems, vmProblems } from "../parts/vm-problems.js";
import { actionButton, button, card, errorBanner, facts, grid, heading, list, note, row } from "../parts/widgets.js";

const settings = (project) =>
  facts({
    Description: project.description && h("span", { class: "lines" }, project.description),
    "Most CPU shares of a VM": project.max_cpu_shares > 0 && String(project.max_cpu_shares),
    Pools: project.pools.length ? list(project.pools) : "All",
    "Shared networks": project.networks.length ? list(project.networks) : "None",
    "Shared images": project.images.length ? list(project.images) : "None",
    "Members delete backups": project.allows.includes(DELETE_BACKUPS) ? "Allowed" : "Not allowed",
    Reserved: project.reservations.map(({ name, node }) => `${name} on ${node}`).join(", "),
    Created: project.created_at && dateTime(project.created_at),
  });

function hostAccess({ allows }) {
  const ways = allows.filter((one) => one !== DELETE_BACKUPS);
  return ways.length ? ways.map((way) => h("div", {}, HOST_ACCESS[way] ?? way)) : h("p", {}, "None. Its VMs use only guest networks.");
}

function members(name, { users, groups }) {
  const section = (title, tool, error, columns, rows, none) =>
    h(
      "section",
      { class: "view", key: title },
      row(h("h2", {}, title), tool),
      error ? errorBanner(error) : table(columns.filter((one) => one !== PROJECT_COLUMN), rows.filter((one) => one.project === name), none),
    );
  const opener = (text, open) => actionButton(text, () => openOnce(() => open(name)));
  return [
    section("Users", opener("Grant role", grantRole), users.error, GRANT_COLUMNS, grantRows(users.users ?? []), "No user has a role of their own here."),
    section("Groups", opener("Map group", mapGroup), groups.error, GROUP_COLUMNS, groupRows(groups.groups ?? []), "No group has a role here."),
  ];
}

export default (name = user.project) => ({
  title: `Project ${name}`,
  pace: ({ problems }) => problems && paceFor(problems.listed),
  async load() {
    const isAdmin = user.role === "admin";
    const [project, problems, team, users, groups] = await Promise.all([
      get(projectPath(name)),
      isMember() && loadProblems(),
      !isAdmin && loadMembers(name),
      isAdmin && getOptional("/users"),
      isAdmin && getOptional("/groups"),
    ]);
    // The selector must offer a project that is new.
    if (!projectRecord(project.name)) await loadProjects();
    return { project, problems, team, people: isAdmin && { users, groups } };
  },
  render: ({ project, problems, team, people }) => [
    heading(
      `Project ${project.name}`,
      isMember() ? actionButton("Create VM", () => openOnce(createVm), "primary") : button("Show VMs", () => chooseProject(project.name, "#/machines")),
      adminButton("Edit", () => editProject(project)),
      project.name !== DEFAULT_PROJECT && adminButton("Rename", () => renameProject(project)),
      project.name !== DEFAULT_PROJECT && adminButton("Delete", () => deleteProject(project)),
    ),
    problems && vmProblems(problems),
    quotaTiles(project),
    note("Stopped VMs count too. Disk is the full size of the VMs' disks, plus the project's images."),
    grid(card("Settings", settings(project)), card("Access to the hosts", hostAccess(project)), team && membersCard(team)),
    people && members(project.name, people),
  ],
});
