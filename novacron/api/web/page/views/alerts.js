// Alerts of all nodes.

import { get } from "../parts/api.js";
import { filterByNode, missingNodeWarnings, NODE_COLUMN, nodeFilter } from "../parts/cluster.js";
import { redraw } from "../parts/dom.js";
import { day, timeOfDay } from "../parts/format.js";
import { withManualLinks } from "../parts/manual.js";
import { isMember } from "../parts/projects.js";
import { Listing } from "../parts/table.js";
import { badge, heading, link, note, warning } from "../parts/widgets.js";

const siteShortcut = ({ name }) => name.startsWith("NovaCronSite") && !isMember() && link("Open Sites", "sites");

const COLUMNS = [
  { title: "Alert", value: (alert) => alert.name },
  NODE_COLUMN,
  // The summary of a pending alert already claims the time for which it must last.
  { title: "State", value: (alert) => alert.state, cell: (alert) => [badge(alert.state), note(alert.state === "pending" && "Fires if it lasts")] },
  { title: "Severity", minor: true, value: (alert) => alert.severity, cell: (alert) => badge(alert.severity) },
  { title: "Since", minor: true, figures: true, value: (alert) => alert.since, cell: (alert) => [day(alert.since), note(timeOfDay(alert.since))] },
  {
    title: "Summary",
    long: true,
    value: (alert) => alert.summary,
    cell: (alert) => [withManualLinks(alert.summary), note(alert.description), note(alert.runbook && ["See ", withManualLinks(alert.runbook)]), siteShortcut(alert)],
  },
];

export default () => {
  const listing = new Listing("alerts", COLUMNS);
  let chosen = "";

  function choose(id) {
    chosen = id;
    redraw();
  }

  return {
    title: "Alerts",
    load: () => Promise.all([get("/cluster/alerts"), get("/nodes")]),
    render([{ alerts, receivers, problems, missing_nodes }, { nodes }]) {
      const missing = filterByNode(missing_nodes, chosen);
      return [
        heading("Alerts", nodeFilter(nodes, chosen, choose)),
        missingNodeWarnings(missing, "alerts"),
        filterByNode(problems, chosen).map(({ node, problem }) => warning(`${node}: ${problem}`)),
        filterByNode(receivers, chosen).map(({ node, kind, name, error }) => error && warning(`${node}: ${kind}${name ? ` ${name}` : ""}: ${error}`)),
        listing.render(filterByNode(alerts, chosen), missing.length ? "No alerts on the nodes that responded." : "No alerts."),
      ];
    },
  };
};
