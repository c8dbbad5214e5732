// The audit log of all nodes. Searches run on the nodes, since a log may not fit in a browser.

import { parameter, setParameters } from "../parts/address.js";
import { get, getOptional } from "../parts/api.js";
import { missingNodeWarnings, NODE_COLUMN, nodeFilter } from "../parts/cluster.js";
import { h, refresh } from "../parts/dom.js";
import { dateTime } from "../parts/format.js";
import { exportButton, table } from "../parts/table.js";
import { badge, button, heading, note, row, search, warning } from "../parts/widgets.js";

/** Names of VMs, nodes and tokens by ID; the log records only IDs. */
let names;
const resolveNames = (target) => target.split("/").map((part) => names.get(part) ?? part).join("/");

/** Return the token ID of an actor: token:ID, or token:ID@NODE for a forwarded request. */
const actorTokenId = (record) => /^token:([^@]+)/.exec(record.actor)?.[1];

async function loadNames() {
  const answers = await Promise.all(["/cluster/vms?fresh=false", "/nodes", "/tokens"].map(getOptional));
  const { vms = [], elsewhere = [], nodes = [], tokens = [] } = Object.assign({}, ...answers);
  return new Map([...vms, ...elsewhere, ...nodes, ...tokens].map((one) => [one.id ?? one.node_id, one.name]));
}

/** Collect token names from records, the only source for another node's local tokens. */
function learnTokenNames(records) {
  for (const record of records) {
    if (record.details.token_name) names.set(actorTokenId(record), record.details.token_name);
  }
}

function renderActor(record) {
  const id = actorTokenId(record);
  const from = record.details.client || record.source;
  const text = id && names.has(id) ? names.get(id) : record.actor.replace(/[^:@]+$/, resolveNames);
  return [h("span", { title: record.actor }, text), note([record.details.user, from && `from ${resolveNames(from)}`].filter(Boolean).join(" "))];
}

/** Return the full names that a call has meant, unless its target shows them. */
function fullNames({ target, details }) {
  if (details.new_name && details.new_name !== details.name) return `${details.name} to ${details.new_name}`;
  return target.startsWith("/") && !resolveNames(target).split("/").includes(details.name) && details.name;
}

const COLUMNS = [
  { title: "No.", minor: true, value: (record) => record.seq },
  { title: "Time", value: (record) => record.time, cell: (record) => dateTime(Date.parse(record.time) / 1000) },
  NODE_COLUMN,
  { title: "Action", value: (record) => record.action, cell: (record) => [record.action, note(record.details.dry_run && "Dry run")] },
  { title: "Outcome", value: (record) => record.outcome, cell: (record) => badge(record.outcome) },
  {
    title: "Target",
    long: true,
    value: (record) => record.target,
    cell: (record) => [h("span", { title: record.target }, resolveNames(record.target)), note(record.details.why || fullNames(record))],
  },
  { title: "Actor", long: true, value: (record) => record.actor, cell: renderActor },
];

const EXPORTED = [
  ...COLUMNS,
  { title: "Token", value: (record) => names.get(actorTokenId(record)) },
  { title: "From", value: (record) => record.source },
  { title: "Details", value: (record) => JSON.stringify(record.details) },
];

export default () => {
  let known;
  let asked;
  /** The cursor of each page after the first. */
  let cursors = [];

  function goToPage(pages) {
    cursors = pages;
    refresh();
  }

  function change(parameters) {
    setParameters(parameters);
    refresh();
  }

  return {
    title: "Audit log",
    every: 15000,
    async load() {
      names = known ??= await loadNames();
      const [words, chosen] = [parameter("q"), parameter("node")];
      // A cursor belongs to one search.
      if (asked !== `${chosen} ${words}`) [asked, cursors] = [`${chosen} ${words}`, []];
      const pages = cursors;
      const query = { search: words, limit: 50, ...(chosen && { node: chosen }), ...(pages.length && { cursor: pages.at(-1) }) };
      const [page, { nodes }] = await Promise.all([get(`/cluster/audit?${new URLSearchParams(query)}`), get("/nodes")]);
      learnTokenNames(page.records);
      return { pages, nodes, ...page };
    },
    render: ({ pages, nodes, records, cursor, more, damaged, missing_nodes }) => [
      heading("Audit log", nodeFilter(nodes, parameter("node"), (node) => change({ node }))),
      missingNodeWarnings(missing_nodes, "audit records"),
      damaged.map((name) => warning(`Corrupt audit records of ${name} were skipped. Run \`novacron audit verify\` on that node.`)),
      row(search((q) => change({ q }), parameter("q")), exportButton("audit", EXPORTED, records)),
      table(COLUMNS, records, more ? "No matches so far. Select Older to continue the search." : "No matches."),
      row(
        button("Newer", () => goToPage(pages.slice(0, -1)), { disabled: !pages.length }),
        button("Older", () => goToPage([...pages, cursor]), { disabled: !more }),
      ),
    ],
  };
};
