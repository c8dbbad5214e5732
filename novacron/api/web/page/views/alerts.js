// Alerts of all nodes, and at #/alerts/receivers where they are sent.

import { firingOf, foldAlerts } from "../parts/alert-groups.js";
import { loadReceivers, receivers } from "../parts/alert-receivers.js";
import { get } from "../parts/api.js";
import { byNode, missingAmong, missingNodeWarnings, NODE_COLUMN } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { count, day, timeOfDay } from "../parts/format.js";
import { withManualLinks } from "../parts/manual.js";
import { isMember } from "../parts/projects.js";
import { Listing } from "../parts/table.js";
import { badge, heading, link, note, warning } from "../parts/widgets.js";

const MAX_OPEN = 5;

const siteShortcut = ({ name }) => name.startsWith("NovaCronSite") && !isMember() && link("Open Sites", "sites");

function alertsBelow(alert) {
  const { below } = alert;
  const item = ({ name, node, state, severity, summary }) => h("li", {}, summary, note(`${name} on ${node}: ${severity}, ${state}`));
  // One that is critical must be seen, whatever leads it, and so must one that fires before its cause.
  const firing = firingOf(alert);
  const urgent = below.filter((one) => one.severity === "critical" || firing.includes(one)).length;
  const open = below.length <= MAX_OPEN || urgent > 0;
  return below.length > 0 && h("details", { open, key: urgent }, h("summary", {}, `${count(below.length, "more alert")} from the same fault`), h("ul", { class: "consequences" }, below.map(item)));
}

// A warning may lead a critical alert, which a filter for critical ones must not hide.
const SEVERITY_FILTER = { key: "severity", title: "Severity", of: (alert) => [alert, ...alert.below].map((one) => one.severity) };

const COLUMNS = [
  { title: "Alert", value: (alert) => alert.name },
  NODE_COLUMN,
  { title: "State", value: (alert) => alert.state, cell: (alert) => [badge(alert.state), note(alert.state === "pending" && "Fires if it lasts")] },
  { title: "Severity", minor: true, value: (alert) => alert.severity, cell: (alert) => badge(alert.severity) },
  { title: "Since", minor: true, figures: true, value: (alert) => alert.since, cell: (alert) => [day(alert.since), note(timeOfDay(alert.since))] },
  {
    title: "Summary",
    long: true,
    value: (alert) => [alert.summary, ...alert.below.map((one) => `${one.name} ${one.summary}`)].join(" "),
    cell: (alert) => [withManualLinks(alert.summary), note(withManualLinks(alert.description, { node: alert.node, vm: alert.labels.vm })), note(alert.runbook && ["See ", withManualLinks(alert.runbook)]), siteShortcut(alert), alertsBelow(alert)],
  },
];

const TABS = [["#/alerts", "Active"], ["#/alerts/receivers", "Receivers"]];

const tabs = (current) =>
  !isMember() && h("nav", { class: "tabs", "aria-label": "Alerts" }, TABS.map(([href, title]) => h("a", { href, "aria-current": title === current && "page" }, title)));

const receiversView = () => ({
  title: "Alert receivers",
  load: loadReceivers,
  render: (loaded) => [heading("Alerts"), tabs("Receivers"), receivers(loaded)],
});

const deliveryWarning = ({ node, kind, name, error }) =>
  error && warning(`${node}: ${kind}${name ? ` ${name}` : ""}: ${error}`, " ", link("Open Receivers", "alerts", "receivers"));

export default (tab) => {
  if (tab === "receivers" && !isMember()) return receiversView();
  let nodes = [];
  const listing = new Listing("alerts", COLUMNS, null, { filters: [byNode(() => nodes), SEVERITY_FILTER] });
  const ofChosenNodes = (rows) => rows.filter((row) => listing.admits("node", row));

  return {
    title: "Alerts",
    load: () => Promise.all([get("/cluster/alerts"), get("/nodes")]),
    render([{ alerts, receivers: deliveries, problems, missing_nodes }, listed]) {
      nodes = listed.nodes;
      const missing = missingAmong(listing, missing_nodes);
      return [
        heading("Alerts"),
        tabs("Active"),
        missingNodeWarnings(missing, "alerts"),
        ofChosenNodes(problems).map(({ node, problem }) => warning(`${node}: ${problem}`)),
        ofChosenNodes(deliveries).map(deliveryWarning),
        listing.render(foldAlerts(ofChosenNodes(alerts)), missing.length ? "No alerts on the nodes that responded." : "No alerts."),
      ];
    },
  };
};
