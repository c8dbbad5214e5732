// A node's links to its peers: current transfers and predicted bandwidth.

import { get } from "../parts/api.js";
import { perNodeView } from "../parts/cluster.js";
import { dateTime, rate, sortByName } from "../parts/format.js";
import { graph } from "../parts/graph.js";
import { table } from "../parts/table.js";
import { badge, card, empty, facts, note } from "../parts/widgets.js";

const FLOWS = [
  { title: "Transfer", cell: (flow) => `${flow.kind} ${flow.name}` },
  { title: "Rate", cell: (flow) => rate(flow.rate_bps) },
  { title: "Rate limit", minor: true, cell: (flow) => rate(flow.held_bps || null) },
  { title: "Deadline", minor: true, cell: (flow) => dateTime(flow.deadline_at) },
];

function rateGraph(all, key) {
  // Samples exist only for seconds under load and may be days apart: show the last five minutes.
  const end = all.at(-1).at;
  const samples = all.filter((sample) => sample.at > end - 300);
  return graph({ samples, end, step_seconds: 2 }, { rate_bps: "Measured" }, rate, { band: ["low_bps", "high_bps"], key });
}

const linkCard = ({ band, ...link }) =>
  card(
    `To ${link.name}`,
    facts({
      State: badge(link.state),
      "Current rate": rate(link.rate_bps),
      "Predicted rate (next 30 s under load)": band && [
        rate(band.median_bps),
        note(`80 % interval: ${rate(band.low_bps)} to ${rate(band.high_bps)}`),
      ],
      Predictor: [link.expert ?? "none", note(link.why)],
    }),
    link.history.length > 0 && rateGraph(link.history, link.peer),
    link.flows.length > 0 && table(FLOWS, link.flows),
  );

export default () =>
  perNodeView({
    title: "Links",
    every: 1000,
    load: ({ prefix }) => get(`${prefix}/links?history=300`),
    render: ({ links }, node) => ({
      content: links.length ? sortByName(links).map(linkCard) : empty(`No links yet. A link opens when ${node.name} sends a VM or a file.`),
    }),
  });
