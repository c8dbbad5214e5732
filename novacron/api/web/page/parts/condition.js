// The condition and storage of nodes. The nodes judge themselves; the page adds no rules.

import { poolUsageBar } from "./capacity.js";
import { h } from "./dom.js";
import { bytes, count } from "./format.js";
import { withManualLinks } from "./manual.js";
import { badge, link, note, warning } from "./widgets.js";

/** The headlines say what is known of a node that does not respond. */
export const conditionBadge = (node) => (node.outage ? "–" : badge(node.condition.state));

/** Render the reasons of `node`, if it responds and has any. */
export function conditionBanner({ name, node_id, outage, condition: { state, reasons } }) {
  const about = { node: name };
  const item = ({ code, text, remedy }) => {
    const component = code.startsWith("component.") && text.match(/^component (\S+)(.*)/s);
    const said = component ? ["component ", link(component[1], "components", node_id), withManualLinks(component[2], about)] : withManualLinks(text, about);
    return h("li", {}, said, note(withManualLinks(remedy, about)));
  };
  return (
    !outage &&
    reasons.length > 0 &&
    h(
      "div",
      { class: `banner condition ${state === "critical" ? "bad" : "warn"}`, key: node_id },
      h("strong", {}, link(name, "overview", node_id), `: ${state}`),
      h("ul", {}, reasons.map(item)),
    )
  );
}

const MAX_BANNERS = 5;

/** Render the reasons of the `nodes` that the `headlines` leave out: those that are neither critical nor their consequences. */
export function lesserConditions(nodes, headlines = []) {
  const below = new Set(headlines.flatMap((one) => one.consequences ?? []).map(({ node, text }) => `${node} ${text}`));
  function lesser(node) {
    const reasons = node.condition.reasons.filter(({ severity, text }) => severity !== "critical" && !below.has(`${node.name} ${text}`));
    return { ...node, condition: { state: reasons[0]?.severity, reasons } };
  }
  const found = nodes.map(lesser).filter((node) => !node.outage && node.condition.reasons.length);
  const more = found.length - MAX_BANNERS;
  return [found.slice(0, MAX_BANNERS).map(conditionBanner), more > 0 && warning(`${count(more, "more node")} with warnings: open them in the table below.`)];
}

export const storageName = ({ kind, name, shared }) =>
  kind === "data" ? "Data directory" : `${shared ? "Shared pool" : "Pool"} ${name}`;

export const storageBar = (store) => (store.size_bytes ? poolUsageBar(store) : badge("unknown"));

export const STORAGE_COLUMNS = [
  { title: "Node", value: (store) => store.node },
  { title: "Storage", wraps: true, value: storageName },
  { title: "Used", wraps: true, cell: storageBar },
  { title: "Free", minor: true, value: (store) => (store.size_bytes ? bytes(store.free_bytes) : "–") },
];

export const storageRows = (nodes) =>
  nodes.flatMap((node) => node.condition.storage.map((store) => ({ ...store, node: node.name, id: `${node.node_id} ${store.name}` })));
