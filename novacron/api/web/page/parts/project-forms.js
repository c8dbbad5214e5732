// Dialogs that create, edit, rename and delete a project.

import { call, path, post, prepare } from "./api.js";
import { h } from "./dom.js";
import { exactSize, parseList, parseSize } from "./format.js";
import { checkbox, confirmChange, field, openForm, pair } from "./forms.js";
import { note } from "./widgets.js";

const NO_LIMIT = -1;

/** The ways in which a project's VMs may reach their hosts. */
export const HOST_ACCESS = {
  "user-network": "The user network: NAT through the host",
  ports: "Published ports",
  downloads: "Images from a URL or the catalog",
  bridges: "Host bridges, and the project's own LANs",
  spoofing: "NICs without anti-spoofing, and VLAN trunks",
  loopback: "The host's loopback",
  pci: "PCI passthrough",
  "host-cpu": "The host's CPU model, and nested virtualisation",
};

/** In a project's `allows` too, but no way to the hosts. */
export const DELETE_BACKUPS = "delete-backups";

export const projectPath = (name) => path`/projects/${name}`;

function parseCount(text) {
  if (!/^\d+$/.test(text)) throw new Error("enter a whole number, such as 32");
  return Number(text);
}

function settingFields({ description, quota = {}, allows = [], max_cpu_shares: maxShares, ...lists }) {
  const limit = (label, name, format, parse) =>
    field(label, name, {
      value: quota[name] == null ? "" : format(quota[name]),
      parse: (text) => (/^(none|no limit)$/i.test(text) ? NO_LIMIT : text === "0" ? 0 : parse(text)),
      blank: NO_LIMIT,
      placeholder: "No limit",
    });
  const names = (label, name, placeholder, hint) => field(label, name, { value: lists[name]?.join(", "), parse: parseList, blank: [], placeholder, hint });
  // A later release may have allowed something that this one does not know.
  const ways = [...new Set([...Object.keys(HOST_ACCESS), ...allows])].filter((way) => way !== DELETE_BACKUPS);
  return [
    field("Description", "description", { tag: "textarea", rows: 2, blank: "" }, description),
    pair(limit("VMs", "vms", String, parseCount), limit("vCPUs", "cpus", String, parseCount)),
    pair(limit("Memory", "memory_bytes", exactSize, parseSize), limit("Disk", "disk_bytes", exactSize, parseSize)),
    field("Most CPU shares of a VM", "max_cpu_shares", { type: "number", min: 100, max: 10000, value: maxShares || "", parse: Number, blank: 0, hint: "Empty: 100, but 10000 in the project default" }),
    names("Pools", "pools", "All"),
    names("Shared networks", "networks", "None", "LANs, and networks of other projects such as office or blog_backend"),
    names("Shared images", "images", "None", "Images of other projects, such as debian-13"),
    h("fieldset", {}, h("legend", {}, "Access to the hosts"), ways.map((way) => checkbox(HOST_ACCESS[way] ?? way, `allows.${way}`, allows.includes(way)))),
    h(
      "fieldset",
      {},
      h("legend", {}, "Backups"),
      checkbox("Members may delete backups, also by a schedule's retention", `allows.${DELETE_BACKUPS}`, allows.includes(DELETE_BACKUPS)),
    ),
  ];
}

function toRequest(values, project = {}) {
  const request = { allows: [] };
  for (const [key, value] of Object.entries(values)) {
    const [name, way] = key.split(".");
    if (!way) request[name] = value;
    else if (value) request.allows.push(way);
  }
  // A node of an older release rejects the field.
  if (request.max_cpu_shares === (project.max_cpu_shares ?? 0)) delete request.max_cpu_shares;
  return request;
}

export function createProject() {
  const fields = [field("Name", "name", { required: true, hint: "Up to 32 letters, digits and hyphens" }), settingFields({})];
  openForm("Create project", "Create", fields, async (values) => {
    location.hash = projectPath((await post("/projects", toRequest(values))).name);
  });
}

export const editProject = (project) =>
  openForm(`Edit ${project.name}`, "Save", settingFields(project), (values) => call("PATCH", path`/projects/${project.name}`, toRequest(values, project)));

const HOW_TO_MOVE = "Only an empty project can be renamed. Otherwise create a project of the new name, and rename each VM into it, as from shop_web to store_web.";

export function renameProject({ name }) {
  const fields = [
    h("p", {}, "Its settings, its backups and the roles of users and groups stay. Its tokens end."),
    field("New name", "name", { required: true, value: name, hint: "Up to 32 letters, digits and hyphens" }),
    note(HOW_TO_MOVE),
  ];
  openForm(`Rename ${name}`, "Rename", fields, async (request) => {
    // The node's remedy for a project that is not empty names commands.
    const renamed = await post(path`/projects/${name}/rename`, request).catch((error) => Promise.reject(Object.assign(error, error.status === 409 && { remedy: "" })));
    location.hash = projectPath(renamed.name);
  });
}

export const deleteProject = ({ name }) =>
  confirmChange(`Delete ${name}`, "Delete", "Its roles and tokens end. Its backups stay, and then belong to the administrators.", () => prepare("DELETE", path`/projects/${name}`), {
    after: () => (location.hash = "/projects"),
  });
