// Who did what on all nodes. The nodes search: a log may be larger than a browser can hold.

import { get } from "../parts/api.js";
import { missingNodes, NODE_COLUMN, nodeFilter } from "../parts/cluster.js";
import { h, refresh } from "../parts/dom.js";
import { moment } from "../parts/format.js";
import { exportButton, table } from "../parts/table.js";
import { badge, button, heading, note, row, search, warning } from "../parts/widgets.js";

/** Of machines and nodes, by id: the page calls by id, and so the log has those. */
let names;
const named = (target) => target.split("/").map((part) => names.get(part) ?? part).join("/");

async function loadNames() {
  const [{ vms, elsewhere }, { nodes }] = await Promise.all(["/cluster/vms?fresh=false", "/nodes"].map(get));
  return new Map([...vms, ...elsewhere, ...nodes].map((one) => [one.id ?? one.node_id, one.name]));
}

const COLUMNS = [
  { title: "No.", minor: true, value: (record) => record.seq },
  { title: "Time", value: (record) => record.time, cell: (record) => moment(Date.parse(record.time) / 1000) },
  NODE_COLUMN,
  { title: "Action", value: (record) => record.action },
  { title: "Outcome", value: (record) => record.outcome, cell: (record) => badge(record.outcome) },
  {
    title: "Target",
    long: true,
    value: (record) => record.target,
    cell: (record) => [h("span", { title: record.target }, named(record.target)), note(record.details.why)],
  },
  { title: "By", long: true, value: (record) => record.actor, cell: (record) => [record.actor, note(record.source)] },
];

const EXPORTED = [
  ...COLUMNS,
  { title: "From", value: (record) => record.source },
  { title: "Details", value: (record) => JSON.stringify(record.details) },
];

export default () => {
  const naming = loadNames().catch(() => new Map());
  let words = "";
  let chosen = "";
  /** The cursor of each page after the first. */
  let trail = [];

  function turn(pages, text = words, node = chosen) {
    [trail, words, chosen] = [pages, text, node];
    refresh();
  }

  return {
    title: "Audit log",
    every: 15000,
    async load() {
      names = await naming;
      const pages = trail;
      const query = { search: words, limit: 50, ...(chosen && { node: chosen }), ...(pages.length && { cursor: pages.at(-1) }) };
      const [page, { nodes }] = await Promise.all([`/cluster/audit?${new URLSearchParams(query)}`, "/nodes"].map(get));
      return { pages, nodes, ...page };
    },
    render: ({ pages, nodes, records, cursor, more, damaged, missing_nodes }) => [
      heading("Audit log", nodeFilter(nodes, chosen, (id) => turn([], words, id))),
      missingNodes(missing_nodes, "audit records"),
      damaged.map((name) => warning(`Damaged records of ${name} are left out. Run \`novacron audit verify\` there.`)),
      row(search((text) => turn([], text)), exportButton("audit", EXPORTED, records)),
      table(COLUMNS, records, more ? "Nothing fits so far. Older searches on." : "Nothing fits the search."),
      row(
        button("Newer", () => turn(pages.slice(0, -1)), { disabled: !pages.length }),
        button("Older", () => turn([...pages, cursor]), { disabled: !more }),
      ),
    ],
  };
};
