// The page's sections and navigation bar.

import { call, user } from "./api.js";
import { h, update } from "./dom.js";
import { finderButton } from "./finder.js";
import { formatRoles } from "./format.js";
import { manualLink } from "./manual.js";
import { runRequest } from "./notices.js";
import { chooseProject, chosenProject, isMember, projectNames } from "./projects.js";
import { button, dropdown, note } from "./widgets.js";

/**
 * Sections, keyed by their name in the URL. `view` names their module in views/ if that differs, and `detail` that of a single item.
 * One that is `under` another has no entry in the navigation.
 * Those `inProject` show the chosen project. The others are about the cluster, and closed to the members of projects.
 */
const SECTIONS = {
  overview: { title: "Overview", detail: "node", icon: "M2 2h5v5H2zM9 2h5v5H9zM2 9h5v5H2zM9 9h5v5H9z" },
  machines: { title: "VMs", view: "vms", detail: "vm", inProject: true, icon: "M2 3h12v8H2zM5 14h6M8 11v3" },
  sources: { title: "Move in", detail: "source", role: "admin", inProject: true, under: "machines" },
  images: { title: "Images", inProject: true, icon: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3" },
  networks: { title: "Networks", detail: "network", inProject: true, icon: "M6 2h4v3H6zM2 11h4v3H2zM10 11h4v3h-4zM8 5v3M4 11V8h8v3" },
  pools: { title: "Pools", detail: "pool-check", inProject: true, icon: "M3 4c0-3 10-3 10 0s-10 3-10 0v8c0 3 10 3 10 0V4M3 8c0 3 10 3 10 0" },
  backups: { title: "Backups", detail: "backup-target", inProject: true, icon: "M2 3h12v3H2zM3 6v7h10V6M6 9h4" },
  "backup-files": { title: "Files", view: "saved-files", inProject: true, under: "backups" },
  "snapshot-files": { title: "Files", view: "saved-files", inProject: true, under: "machines" },
  "copy-files": { title: "Files", view: "saved-files", under: "sites" },
  trash: { title: "Trash", inProject: true, icon: "M2.5 4h11M6 4V2h4v2M4 4l.5 10h7L12 4M6.5 7v4M9.5 7v4" },
  sites: { title: "Sites", detail: "site", icon: "M1.5 2h5v5h-5zM9.5 9h5v5h-5zM9 4h3v3M7 12H4V9" },
  hosts: { title: "Hosts", icon: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.7v.1M4.5 11.2v.1" },
  quorum: { title: "Quorum", icon: "M6 2h4v4H6zM2 10h4v4H2zM10 10h4v4h-4zM7 6l-3 4M9 6l3 4M6 12h4" },
  tasks: { title: "Tasks", detail: "task", inProject: true, icon: "M2 4l1 2 3-3M9 5h5M2 11l1 2 3-3M9 12h5" },
  events: { title: "Events", inProject: true, icon: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 5v3l2 2" },
  alerts: { title: "Alerts", inProject: true, icon: "M8 2l6 12H2zM8 7v3M8 12v.1" },
  links: { title: "Links", icon: "M2 5h12l-3-3M14 11H2l3 3" },
  components: { title: "Components", icon: "M1 8h3l2-5 4 10 2-5h3" },
  boot: { title: "Boot", icon: "M2 3h5M5 8h6M9 13h5" },
  projects: { title: "Projects", detail: "project", icon: "M2 3h4l2 2h6v8H2z" },
  users: { title: "Users", role: "admin", icon: "M8 2a3 3 0 100 6 3 3 0 000-6zM2.5 14c1-5 10-5 11 0" },
  tokens: { title: "Tokens", role: "admin", orPerson: true, icon: "M5 8a3 3 0 100 6 3 3 0 000-6zM7 9l7-7M11 5l2 2" },
  account: { title: "Account", inProject: true, icon: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 5a2 2 0 100 4 2 2 0 000-4zM4 12.4c1.5-2.4 6.5-2.4 8 0" },
  audit: { title: "Audit log", role: "admin", icon: "M3 2h10v12H3zM6 6h4M6 10h4" },
};

/** The navigation's headings and their sections, by how often an operator needs them. */
const GROUPS = [
  ["", ["overview", "machines", "alerts", "tasks", "events"]],
  ["Resources", ["images", "networks", "pools", "backups", "trash"]],
  ["Cluster", ["hosts", "quorum", "sites"]],
  ["Access", ["projects", "users", "tokens", "audit"]],
  ["Diagnosis", ["components", "links", "boot"]],
];

const MEMBER_OVERVIEW = { ...SECTIONS.overview, view: "project", inProject: true };

/** Return the section that `name` means to this user, with its name. `item` is what the URL names in it, such as a node. */
export function findSection(name, item) {
  if (!Object.hasOwn(SECTIONS, name)) return findSection("overview");
  return { name, ...(name === "overview" && !item && isMember() ? MEMBER_OVERVIEW : SECTIONS[name]) };
}

/** Return what the user lacks for a section, if anything. */
export function missingRole({ role, inProject, orPerson }) {
  if (orPerson && user.kind === "user") return false;
  if (role) return role !== user.cluster_role && `the ${role} role`;
  return !inProject && isMember() && "a role in the whole cluster";
}

const THEMES = [["", "Auto theme"], ["light", "Light"], ["dark", "Dark"]];
const root = document.documentElement;
root.dataset.theme = localStorage.theme ?? "";

async function logOut() {
  // 401 means that a node restart has already ended the session.
  await call("DELETE", "/session").catch((error) => error.status === 401 || Promise.reject(error));
  location.reload();
}

function projectSelector(section) {
  const names = projectNames();
  if (names.length < 2 && isMember()) return h("p", { class: "project" }, note("Project"), names[0]);
  if (names.length < 2 && !chosenProject()) return null;
  const choices = [...(isMember() ? [] : [["", "All projects"]]), ...names.map((name) => [name, name])];
  // The item on display belongs to the former project, and a view of the cluster would not change.
  const choose = (name) => chooseProject(name, section.inProject ? `#/${section.view === "saved-files" ? section.under : section.name}` : "#/machines");
  return h("label", { class: "project" }, note("Project"), dropdown("Project", choices, chosenProject(), choose));
}

export const brand = () =>
  h("strong", { class: "brand" }, h("img", { src: "web/icon.svg", alt: "" }), "NovaCron");

function navigation(current) {
  const entry = ({ name, title, icon, ...rules }) =>
    !missingRole(rules) &&
    h(
      "a",
      { href: `#/${name}`, "aria-current": name === (current.under ?? current.name) && "page" },
      h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: icon })),
      title,
    );
  function group([title, names]) {
    const entries = names.map((name) => entry(findSection(name))).filter(Boolean);
    return entries.length > 0 && h("div", { key: title, role: "group", "aria-label": title || "Daily work" }, note(title), entries);
  }
  const toggle = ({ target }) => (target.ariaExpanded = target.ariaExpanded !== "true");
  const useTheme = (name) => (localStorage.theme = root.dataset.theme = name);
  return [
    brand(),
    finderButton(),
    button("Menu", toggle, { class: "menu", "aria-expanded": "false" }),
    projectSelector(current),
    GROUPS.map(group),
    h(
      "footer",
      {},
      manualLink("", h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: "M8 4C6 2.5 4 2.5 2 3v10c2-.5 4-.5 6 1 2-1.5 4-1.5 6-1V3c-2-.5-4-.5-6 1v10" })), "Manual"),
      entry(findSection("account")),
      note(`Logged in as ${user.kind === "user" ? `${user.name}\n${formatRoles(user)}` : formatRoles(user)}\non ${user.node}`),
      dropdown("Theme", THEMES, root.dataset.theme, useTheme),
      button("Log out", () => runRequest(logOut)),
    ),
  ];
}

export function showNavigation(section) {
  const bar = document.querySelector("#navigation");
  update(bar, navigation(section));
  // Once the user has operated a select, it ignores the attributes of its options.
  for (const selector of bar.querySelectorAll(".project select")) selector.value = chosenProject();
}
