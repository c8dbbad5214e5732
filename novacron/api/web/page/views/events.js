// Events of all nodes, as sentences. Each poll fetches only new events.

import { get } from "../parts/api.js";
import { byNode, clusterHeading, missingAmong, missingNodeWarnings, NODE_COLUMN } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { Chronicle } from "../parts/event-sentences.js";
import { dateTime } from "../parts/format.js";
import { withCommands } from "../parts/manual.js";
import { Listing } from "../parts/table.js";
import { link, warning } from "../parts/widgets.js";

const isProblem = ({ tone }) => tone === "bad" || tone === "warn";

const KINDS = [["problem", "Problems"], ["vm", "VMs"], ["task", "Tasks"], ["node", "Nodes"], ["image", "Images"]];
const PERIODS = [["10m", "Last 10 minutes", 600], ["1h", "Last hour", 3600], ["1d", "Last day", 86400]];

const periodsOf = (event) => PERIODS.filter(([, , seconds]) => event.time > Date.now() / 1000 - seconds).map(([name]) => name);

const FILTERS = [
  { key: "kind", title: "Kind", all: "All events", of: (event) => [event.kind, isProblem(event) && "problem"], choices: () => KINDS },
  { key: "last", title: "Period", all: "Any time", of: periodsOf, choices: () => PERIODS },
];

const sentenceCell = (event) => [
  h("span", { class: `badge ${event.tone ?? ""}` }, withCommands(event.sentence)),
  event.kind === "task" && [" ", link(isProblem(event) ? "See why" : "See the task", "tasks", event.subject)],
];

const COLUMNS = [
  { title: "Time", descending: true, value: (event) => event.time, cell: (event) => dateTime(event.time) },
  NODE_COLUMN,
  { title: "Event", long: true, value: (event) => event.sentence, cell: sentenceCell },
];

export default () => {
  let nodes = [];
  const listing = new Listing("events", COLUMNS, null, { filters: [...FILTERS, byNode(() => nodes)] });
  const chronicle = new Chronicle();
  const lost = new Set();
  let cursor;

  return {
    title: "Events",
    async load() {
      let page;
      do {
        page = await get(`/cluster/events?${new URLSearchParams({ limit: 2048, ...(cursor && { cursor }) })}`);
        chronicle.add(page.events);
        for (const name of page.lost) lost.add(name);
        cursor = page.cursor;
      } while (page.more);
      ({ nodes } = await get("/nodes"));
      return { events: chronicle.newestFirst(), missing: page.missing_nodes };
    },
    render: ({ events, missing }) => [
      clusterHeading("Events"),
      missingNodeWarnings(missingAmong(listing, missing), "events"),
      [...lost].map((name) => warning(`Events of ${name} may be missing: the node restarted or discarded them.`)),
      listing.render(events, "No events since the nodes started."),
    ],
  };
};
