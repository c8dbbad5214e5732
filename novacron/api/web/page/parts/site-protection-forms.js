// Dialogs that create, change and remove a protection.

import { get, post, prepare } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { h } from "./dom.js";
import { bitRate, duration, exactInterval, parseBitRate, parseInterval, parseList } from "./format.js";
import { confirmChange, field, openForm, pair, select, tagsField } from "./forms.js";
import { projectNames, projectOf } from "./projects.js";
import { keepsUp } from "./site-status.js";
import { facts, warning } from "./widgets.js";

const MAX_NAMED = 20;

const someNames = (names) => names.slice(0, MAX_NAMED).join(", ") + (names.length > MAX_NAMED ? ` and ${names.length - MAX_NAMED} more` : "");

export const formatCoverage = ({ vms = [], tags = [], project }) => [...vms, ...tags.map((tag) => `tag ${tag}`)].join(", ") + (project ? ` in ${project}` : "");

export const formatMap = (map) => Object.entries(map).map((entry) => entry.join("=")).join(", ");

function parseMap(text) {
  const map = new Map();
  for (const word of /^none$/i.test(text) ? [] : parseList(text.replace(/\s*=\s*/g, "="))) {
    const [, here, there] = /^([^=]+)=([^=]+)$/.exec(word) ?? [];
    if (!here) throw new Error(`invalid mapping ${word}: write the sending site's name, =, and the receiving site's`);
    if (map.has(here) && map.get(here) !== there) throw new Error(`${here} is mapped twice: keep one of the two`);
    map.set(here, there);
  }
  return Object.fromEntries(map);
}

/** Render the fields that name the other site's pools and networks. `more` applies to both. */
export const mapFields = ({ pool_map = {}, network_map = {} }, more) =>
  pair(
    field("Pool map", "pool_map", { value: formatMap(pool_map), parse: parseMap, hint: "Here=there, such as fast=local", ...more }),
    field("Network map", "network_map", { value: formatMap(network_map), parse: parseMap, hint: "Here=there, such as lan=dr-lan", ...more }),
  );

export const vmsField = (names = [], hint = "Full names, such as web, shop_db") => field("VMs", "vms", { value: names.join(", "), parse: parseList, hint });

export const projectField = (chosen, hint) =>
  select("Project", "project", [["", "Any"], ...[...new Set([...projectNames(), chosen])].filter(Boolean).map((name) => [name, name])], chosen ?? "", { hint });

/** A protection follows only tags, so a project without tags stands for the VMs that it has now. */
async function withProjectVms({ project, ...request }) {
  if (!project || request.tags) return { ...request, project };
  const { vms, elsewhere } = await get("/cluster/vms");
  const ids = [...vms, ...elsewhere].filter((vm) => projectOf(vm.name) === project).map((vm) => vm.id);
  if (!ids.length) throw new Error(`Project ${project} has no VMs. Add a tag to cover those that it gets later.`);
  return { ...request, vms: [...(request.vms ?? []), ...ids] };
}

function renderPlan({ protection, covers, min_history_seconds: least, warnings }, { protections }) {
  const isOwn = (one, name) => one.site === protection.site && name === protection.name;
  return [
    facts({
      Protection: `${protection.name} (${protections.some((one) => isOwn(one, one.name)) ? "changed" : "new"})`,
      Copies: `${someNames(covers) || "No VM"} to ${protection.site}, every ${duration(protection.every_seconds)}`,
      History: least > protection.keep_seconds ? `${duration(least)}, the minimum of ${protection.site}` : formatKeep(protection),
      "Keeps up": keepsUp(protection),
    }),
    warnings.map((text) => warning(text)),
  ];
}

export const formatKeep = ({ keep_seconds }) => (keep_seconds ? duration(keep_seconds) : "The latest round");

/** Open the dialog that creates a protection, or changes `old`. `status` is the response of /site-status. */
export function editProtection(status, old) {
  const one = old ?? { vms: [], tags: [], every_seconds: 300, keep_seconds: 86400 };
  const sites = status.sites.filter((site) => (old ? site.name === old.site : site.state === "paired"));
  const interval = (label, name, hint) => field(label, name, { value: exactInterval(one[name]), parse: parseInterval, required: true, hint });
  const fields = [
    one.managed_by && warning(`The apply file ${one.managed_by} created it, and the next apply undoes a change.`),
    pair(
      select("To site", "site", sites.map(({ name }) => [name, name])),
      field("Name", "protection", { value: one.name, readonly: Boolean(old), placeholder: "After the first tag or VM" }),
    ),
    vmsField(one.vms),
    pair(tagsField(one.tags, { hint: "Also the VMs that get one later" }), projectField(one.project, "Where the tags count. Without tags: all its present VMs")),
    pair(interval("Interval", "every_seconds", "Between rounds, from 1s to 7d"), interval("Keep", "keep_seconds", "How far back the history reaches")),
    mapFields(one, { blank: old && {}, placeholder: "The same names" }),
    field("Limit", "limit_bits_per_second", {
      value: one.limit_bits_per_second ? bitRate(one.limit_bits_per_second) : "",
      parse: parseBitRate,
      blank: old && 0,
      placeholder: "None",
      hint: "For all its VMs together, such as 50 Mbit/s",
    }),
  ];

  async function requestOf(values) {
    if (!values.vms && !values.tags && !values.project) throw new Error("Nothing is selected. Enter VMs or tags, or choose a project.");
    const { vms, tags, project, ...settings } = values;
    // An unchanged list is not sent, so that deleted VMs keep their place for a return from the trash.
    const isSame = old && formatCoverage({ vms, tags, project }) === formatCoverage(old);
    return isSame ? settings : { ...(await withProjectVms(values)), replace: Boolean(old) };
  }

  openCheckedForm(old ? `Edit protection ${old.name}` : "Protect VMs", "Save", fields, {
    async check(values) {
      const request = await requestOf(values);
      const content = renderPlan(await post("/site-protections", { ...request, dry_run: true }), status);
      return { content, isReady: true, changes: [prepare("POST", "/site-protections", request)] };
    },
    submit: async (values) => post("/site-protections", await requestOf(values)),
  });
}

export function sendRound({ id, name, site }) {
  openForm(`Send a round of ${name}`, "Send", h("p", {}, `Site ${site} gets the VM as it is now. The copy's age shows when the round has arrived.`), async () => {
    const { rounds } = await post("/site-protections", { site, vms: [id], now: true });
    const refused = rounds.find((round) => round.why);
    if (refused) throw new Error(`No round of ${name}: ${refused.why}`);
  });
}

export function removeProtection({ name, site }) {
  const consequence = `Site ${site} deletes each copy whose rounds end, once its history has run out.`;
  confirmChange(`Remove protection ${name}`, "Remove", consequence, () => prepare("POST", "/site-protections/remove", { site, protection: name }));
}
