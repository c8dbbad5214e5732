// What has happened to the cluster, in the node's words, with the buttons that deal with it.

import { h } from "./dom.js";
import { recoverButton } from "./failover.js";
import { rebalanceButton, removeNodeButton, undrainButton } from "./host-actions.js";
import { withManualLinks } from "./manual.js";
import { isMember, shortName } from "./projects.js";
import { link, note } from "./widgets.js";

const TONES = { critical: "bad", warning: "warn", info: "busy" };
const TIME = /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g;
const TODAY = new Intl.DateTimeFormat([], { timeStyle: "short" });
const OTHER_DAY = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "short" });
const MAX_NODE_LINKS = 4;
const MAX_CONSEQUENCES = 8;
const GONE = ["node.down", "node.cut_off"];

/** Format a time of day in the reader's zone, with its date unless that is today. */
export function shortTime(date) {
  return (date.toDateString() === new Date().toDateString() ? TODAY : OTHER_DAY).format(date);
}

/** Say in a button whom it is for, since a headline may have several of a kind. */
function naming(button, text) {
  if (button) Object.assign(button, { textContent: text, key: text });
  return button;
}

function controls({ code, nodes: names, recoverable, consequences = [] }, nodes) {
  // A reinstalled host may have the name of a lost one.
  const isAbsence = code.startsWith("node.") && !["node.back", "node.drained"].includes(code);
  const about = nodes.filter((node) => names.includes(node.name) && Boolean(node.outage) === isAbsence).slice(0, MAX_NODE_LINKS);
  const perNode = (button, verb) => about.map(({ name, node_id }) => naming(button(name, node_id), `${verb} ${name}`));
  return [
    recoverable.map((vm) => naming(recoverButton({ ...vm, replica: { node: vm.replica_node } }), `Recover ${shortName(vm.name)}`)),
    GONE.includes(code) && perNode(removeNodeButton, "Remove"),
    code === "node.drained" && perNode(undrainButton, "Undrain"),
    code === "node.back" && rebalanceButton(),
    about.map(({ name, node_id }) => link(`Open ${name}`, "overview", node_id)),
    [code, ...consequences.map((one) => one.code)].includes("cluster.state") && link("Open Quorum", "quorum"),
    code.startsWith("pool.") && link("Open Pools", "pools"),
  ];
}

/** Render what follows from a headline. Nodes with the same reason share a line. */
function consequenceList({ consequences = [] }) {
  const alike = [...new Set(consequences.map((one) => one.text))].map((text) => consequences.filter((one) => one.text === text));
  const item = ([{ node, text, severity, remedy }, ...others]) =>
    h("li", {}, `On ${[node, ...others.map((one) => one.node)].join(", ")}: `, withManualLinks(text, { node }), severity === "critical" && note(withManualLinks(remedy, { node })));
  const more = alike.length - MAX_CONSEQUENCES;
  return alike.length > 0 && h("ul", { class: "consequences" }, alike.slice(0, MAX_CONSEQUENCES).map(item), more > 0 && h("li", {}, `${more} more are on the pages of their nodes.`));
}

/** Render the `headlines` and `nodes` of /cluster/nodes. */
export function headlineBanners(headlines = [], nodes = [], { hasControls = !isMember() } = {}) {
  function banner(headline, n) {
    const about = { node: headline.nodes[0] };
    const text = headline.text.replace(TIME, (stamp) => shortTime(new Date(stamp)));
    // Their buttons say it all, and the overview is where `novacron nodes` leads.
    const remedy = !["node.back", "node.drained", "more"].includes(headline.code) && headline.remedy;
    return h(
      "div",
      { class: `banner headline ${TONES[headline.severity] ?? "warn"}`, key: `${headline.code} ${headline.nodes[0]}` },
      h(n ? "span" : "strong", {}, withManualLinks(text, about)),
      note(withManualLinks(remedy, about)),
      consequenceList(headline),
      hasControls && h("div", { class: "row" }, controls(headline, nodes)),
    );
  }
  return headlines.map(banner);
}
