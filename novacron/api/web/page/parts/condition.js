// The condition and storage of nodes. The nodes judge themselves; the page adds no rules.

import { poolUsageBar } from "./capacity.js";
import { selectNode } from "./cluster.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { withManualLinks } from "./manual.js";
import { badge, link, note } from "./widgets.js";

export const conditionBadge = (node) => badge(node.condition.state);

const isGrave = ({ severity, code }) => severity === "critical" || code === "node.unreachable";

/** Render the reasons of `node`, if it has any. */
export function conditionBanner({ name, node_id, condition: { state, reasons } }) {
  const componentLink = (text) => h("a", { href: "#/components", onclick: () => selectNode(node_id) }, text);
  const item = ({ code, text, remedy }) => {
    const component = code.startsWith("component.") && text.match(/^component (\S+)(.*)/s);
    return h("li", {}, component ? ["component ", componentLink(component[1]), withManualLinks(component[2])] : withManualLinks(text), note(withManualLinks(remedy)));
  };
  return (
    reasons.length > 0 &&
    h(
      "div",
      { class: `banner condition ${reasons.some(isGrave) ? "bad" : "warn"}`, key: node_id },
      h("strong", {}, link(name, "overview", node_id), `: ${state}`),
      h("ul", {}, reasons.map(item)),
    )
  );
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
