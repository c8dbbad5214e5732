// Events of all nodes. Each poll fetches only new events.

import { get } from "../parts/api.js";
import { filterByNode, missingNodeWarnings, NODE_COLUMN, nodeFilter } from "../parts/cluster.js";
import { redraw } from "../parts/dom.js";
import { dateTime } from "../parts/format.js";
import { Listing } from "../parts/table.js";
import { heading, warning } from "../parts/widgets.js";

const MAX_EVENTS = 10000;

const text = (value) => (typeof value === "string" ? value : JSON.stringify(value));
const formatDetails = ({ data }) =>
  Object.entries(data)
    .filter(([, value]) => value !== "")
    .map(([name, value]) => `${name}: ${text(value)}`)
    .join(", ");

const COLUMNS = [
  { title: "Time", value: (event) => event.time, cell: (event) => dateTime(event.time) },
  NODE_COLUMN,
  { title: "Kind", minor: true, value: (event) => event.kind },
  { title: "Name", value: (event) => event.name },
  { title: "Details", long: true, value: formatDetails },
];

export default () => {
  const listing = new Listing("events", COLUMNS);
  const lost = new Set();
  let events = [];
  let cursor;
  let chosen = "";

  function choose(id) {
    chosen = id;
    redraw();
  }

  return {
    title: "Events",
    async load() {
      let page;
      do {
        page = await get(`/cluster/events?${new URLSearchParams({ limit: 2048, ...(cursor && { cursor }) })}`);
        const fresh = page.events.map((event) => ({ ...event, id: `${event.node_id} ${event.number}` }));
        events = [...fresh.reverse(), ...events].sort((a, b) => b.time - a.time).slice(0, MAX_EVENTS);
        for (const name of page.lost) lost.add(name);
        cursor = page.cursor;
      } while (page.more);
      return { missing: page.missing_nodes, nodes: (await get("/nodes")).nodes };
    },
    render: ({ missing, nodes }) => [
      heading("Events", nodeFilter(nodes, chosen, choose)),
      missingNodeWarnings(filterByNode(missing, chosen), "events"),
      [...lost].map((name) => warning(`Events of ${name} may be missing: the node restarted or discarded them.`)),
      listing.render(filterByNode(events, chosen), "No events yet."),
    ],
  };
};
