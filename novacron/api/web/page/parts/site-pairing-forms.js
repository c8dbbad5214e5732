// Dialogs that pair this cluster with another site, change what it may do here, and end the pairing.

import { call, path, post, prepare } from "./api.js";
import { h } from "./dom.js";
import { dateTime, exactInterval, exactSize, parseInterval, parseList, parseSize } from "./format.js";
import { checkbox, confirmChange, field, openForm, pair, textOrFile } from "./forms.js";
import { showSecret } from "./secrets.js";
import { warning } from "./widgets.js";

const NO_GRANTS = { storage_bytes: 0, pools: [], networks: [], projects: [], may_start: false, min_history_seconds: 86400 };

export const sitePath = (name) => path`/sites/${name}`;

const isNone = (text) => /^(none|0)$/i.test(text);
const parseNames = (text) => (/^none$/i.test(text) ? [] : parseList(text));
const listField = (label, name, values, more) => field(label, name, { value: values.join(", "), parse: parseNames, blank: [], ...more });

function parseSiteName(text) {
  if (!/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/i.test(text)) throw new Error("use up to 63 letters, digits and hyphens, such as dr");
  return text.toLowerCase();
}

const siteNameField = (old) =>
  field("Name", "name", { value: old?.name, readonly: Boolean(old), required: true, parse: parseSiteName, hint: "What this cluster calls the other site, such as dr" });

const grantFields = (grants = NO_GRANTS) =>
  h(
    "fieldset",
    {},
    h("legend", {}, h("strong", {}, "What the other site may do here")),
    pair(
      field("Storage", "storage_bytes", {
        value: grants.storage_bytes ? exactSize(grants.storage_bytes) : "",
        parse: (text) => (isNone(text) ? 0 : parseSize(text)),
        blank: 0,
        placeholder: "None",
        hint: "For its copies and their history, such as 2T",
      }),
      field("Minimum history", "min_history_seconds", {
        value: exactInterval(grants.min_history_seconds),
        parse: parseInterval,
        required: true,
        hint: "It cannot shorten the history below this",
      }),
    ),
    pair(
      listField("Projects", "projects", grants.projects, { parse: (text) => parseNames(text.toLowerCase()), placeholder: "None", hint: "That its VMs may enter, such as default" }),
      listField("Networks", "networks", grants.networks, { placeholder: "None", hint: "That its VMs may join, such as user" }),
    ),
    listField("Pools", "pools", grants.pools, { placeholder: "The default pool" }),
    checkbox("May start VMs here, as a switch or migration does", "may_start", grants.may_start),
  );

const againWarning = (old) => Boolean(old?.paired_at) && warning(`Whoever pairs as ${old.name} gets that site's grants and copies, and replaces its pairing.`);

/** Open the dialog that creates a token, for the name of the pairing `old` if given. */
export function addSite(old) {
  const fields = [
    h("p", {}, "Creates a token with which another cluster joins. That cluster must reach one TCP port of this one, whichever way the copies go."),
    againWarning(old),
    siteNameField(old),
    pair(
      listField("Addresses", "advertise", [], { placeholder: "Those of the nodes", hint: "Where it reaches this site: host:port" }),
      field("Token expires after", "ttl_seconds", { value: "24h", parse: parseInterval }),
    ),
    grantFields(old?.grants),
  ];
  openForm(old ? `New token for ${old.name}` : "Add site", "Create token", fields, async (request) => {
    const { name, token, addresses, expires_at, warnings } = await post("/sites", { ...request, again: Boolean(old) });
    const hint = `At the other cluster, paste it under Sites, Join site. That cluster dials ${addresses.join(", ")}. The token works once, until ${dateTime(expires_at)}.`;
    showSecret(`Token for site ${name}`, token, { rows: 6, hint, warnings });
  });
}

/** Open the dialog that takes another site's token, under the name of the pairing `old` if given. */
export function joinSite(old) {
  const fields = [
    againWarning(old),
    siteNameField(old),
    textOrFile("Token", "token", "Or its file", "From Add site at the other cluster. It begins with ncp_"),
    listField("Addresses", "addresses", [], { placeholder: "Those in the token", hint: "Where this cluster reaches the other site: host:port" }),
    grantFields(old?.grants),
  ];
  openForm(old ? `Join ${old.name} again` : "Join site", "Join", fields, (request) => post("/site-joins", { ...request, again: Boolean(old) }));
}

export function editSite({ name, grants, addresses, listens }) {
  const fields = [
    grantFields(grants),
    listField("Addresses", "addresses", addresses.map((one) => one.address), { placeholder: "None", hint: "Where this cluster dials it. With two or more, the link survives the loss of a node" }),
    checkbox("Let it dial this cluster", "listens", listens),
  ];
  openForm(`Edit site ${name}`, "Save", fields, (request) => call("PATCH", sitePath(name), request));
}

export function revokeSite({ name, state }) {
  const consequence =
    state === "invited"
      ? "Its token stops working."
      : "All connections close at once, and no more rounds travel in either direction. The copies at both sites stay. To undo this, both sites must pair again.";
  confirmChange(`Revoke site ${name}`, "Revoke", consequence, () => prepare("POST", `${sitePath(name)}/revoke`), { after: () => (location.hash = "/sites") });
}
