// The chosen project, the user's role in it, what it allows, and names within it.

import { parameter, setParameters } from "./address.js";
import { get, reloadPage, user } from "./api.js";

export const DEFAULT_PROJECT = "default";
/** In an address. No project can have this name. */
const ALL_PROJECTS = "*";
const ROLES = ["viewer", "operator", "admin"];

/** The projects from /projects; null until they have loaded. */
let records = null;
/** Empty for all projects, which only someone with a role in the cluster can choose. */
let chosen = localStorage.project ?? "";
let viewIsInProject = false;

/** A member has roles only in projects, and may read nothing about the hosts. */
export const isMember = () => !user.cluster_role;
export const operatesCluster = () => user.cluster_role === "operator" || user.cluster_role === "admin";

export const chosenProject = () => chosen;

export function projectNames() {
  if (isMember()) return user.projects.map(({ project }) => project);
  return records?.map(({ name }) => name) ?? (chosen ? [chosen] : []);
}

export const projectRecord = (name) => records?.find((one) => one.name === name);

/** Return the project of what the user creates now. */
export const targetProject = () => user.project || DEFAULT_PROJECT;

/** Return whether `project` allows a way to the hosts. While that is unknown, the node decides. */
export const allows = (project, access) => projectRecord(project)?.allows.includes(access) ?? true;

/** Set the project of all requests, and the role that decides which controls are shown. */
function applyChoice() {
  const project = viewIsInProject || isMember() ? chosen : "";
  // A form would otherwise be sent to another project than it was opened in.
  if (project !== user.project) for (const dialog of document.querySelectorAll("dialog:not(.locked)")) dialog.close();
  const granted = user.projects.find((one) => one.project === project)?.role;
  Object.assign(user, { project, role: ROLES.findLast((role) => role === granted || role === user.cluster_role) });
  document.body.dataset.role = user.role;
}

/** Views of the hosts ignore the chosen project: a node's list of VMs must be whole. */
export function enterView(isInProject) {
  viewIsInProject = isInProject;
  applyChoice();
}

/** Work in the project `name` from now on. The view at `hash` is shown, or else the present one again. */
export function chooseProject(name, hash = location.hash) {
  localStorage.project = chosen = name;
  if (hash !== location.hash) history.pushState(null, "", hash);
  setParameters({ project: "" });
  dispatchEvent(new Event("projectchange"));
}

/** Return the project that the address names instead of the chosen one, which is "" for all. Otherwise return null. */
export function otherProjectOfAddress() {
  const named = parameter("project");
  if (named === ALL_PROJECTS) return chosen && !isMember() ? "" : null;
  return named && named !== chosen ? named : null;
}

/** Choose the project of an address, and return whether the user can. */
export function adoptProject(name) {
  const isKnown = !name || projectNames().includes(name);
  if (isKnown) localStorage.project = chosen = name;
  return isKnown;
}

/** Name the chosen project in a list's address, so that Back and a shared link show the same list. */
export function putProjectInAddress() {
  const named = parameter("project");
  const wanted = chosen || (named === ALL_PROJECTS || projectNames().length > 1 ? ALL_PROJECTS : "");
  if (named !== wanted) setParameters({ project: wanted });
}

/** Take over a response of /whoami, in which only a person has `cluster_role`. */
function setIdentity({ role, projects = [], cluster_role = projects.length ? null : role, ...identity }) {
  Object.assign(user, identity, { projects, cluster_role });
}

const choiceIsValid = () => (chosen ? projectNames().includes(chosen) : !isMember());

/** Load and return the projects. The page starts afresh if the chosen one is gone. */
export async function loadProjects() {
  records = (await get("/projects")).projects;
  if (user.role && !choiceIsValid()) await reloadPage();
  dispatchEvent(new Event("accesschange"));
  return records;
}

/** Begin to work as `identity`, in the project that was last chosen in this browser. */
export async function startAs(identity) {
  setIdentity(identity);
  const loading = loadProjects().catch(() => {});
  // The overview must not wait for them: it matters most when the cluster state is slow.
  if (isMember() || chosen) await loading;
  if (!choiceIsValid()) chosen = isMember() ? projectNames()[0] : "";
  applyChoice();
}

/** Follow changes of the user's roles and of the projects, which emit no events. */
export async function reloadAccess() {
  const before = user.cluster_role;
  setIdentity(await get("/whoami"));
  if (user.cluster_role !== before || !choiceIsValid()) await reloadPage();
  applyChoice();
  await loadProjects();
}

/** Return the project of a VM, image or network. `shop_web` is `web` in `shop`; `default` has no prefix. */
export const projectOf = (name) => (name.includes("_") ? name.split("_")[0] : DEFAULT_PROJECT);

/** Return a full name as it is shown: without the project that the user works in. */
export const shortName = (name) => (user.project && name?.startsWith(`${user.project}_`) ? name.slice(user.project.length + 1) : name);

/** Return a full name as it is sent. Without a prefix, the node would look in the request's project. */
export const qualifiedName = (name) => (targetProject() === DEFAULT_PROJECT || name.includes("_") ? name : `${DEFAULT_PROJECT}_${name}`);

/** Return a full name as the user would type it into a form. */
export const typedName = (name) => name && shortName(qualifiedName(name));

/** Return whether another project shares this image or network with the one that the user works in. */
export const isShared = ({ name }) => Boolean(user.project) && projectOf(name) !== user.project;

export const sharedRemark = (thing) => isShared(thing) && `Shared by project ${projectOf(thing.name)}`;

/** Return a select option for an image. Its reference is its id if the name is ambiguous. */
export function imageChoice(image) {
  const { name, reference } = image;
  return [reference.startsWith(name) ? qualifiedName(reference) : reference, shortName(reference) + (isShared(image) ? " (shared)" : "")];
}

/** Return the pool that the node would choose for a new VM. */
export function defaultPool(project = targetProject()) {
  const pools = projectRecord(project)?.pools ?? [];
  return pools.length && !pools.includes("local") ? pools[0] : "local";
}
