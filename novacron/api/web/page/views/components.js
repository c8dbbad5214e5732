// A node's components, with the reason for each that is not healthy.

import { get } from "../parts/api.js";
import { perNode } from "../parts/cluster.js";
import { duration } from "../parts/format.js";
import { table } from "../parts/table.js";
import { badge, failure, note, warning } from "../parts/widgets.js";

const stateOf = ({ state, health }) => (state === "ready" && health.state !== "unknown" ? health.state : state);
const well = (part) => ["ready", "healthy"].includes(stateOf(part));

const COLUMNS = [
  { title: "Component", value: (part) => part.name },
  { title: "State", cell: (part) => badge(stateOf(part)) },
  {
    title: "Reason",
    long: true,
    cell: (part) => (part.failure && !well(part) ? failure(part.failure) : part.health.message),
  },
  { title: "Phase", minor: true, value: (part) => part.phase },
  { title: "Requires", minor: true, long: true, cell: (part) => note(part.requires.join(", ")) },
  { title: "Start-up time", minor: true, cell: (part) => duration(part.start_seconds) },
];

export default () =>
  perNode({
    title: "Components",
    load: ({ prefix }) => Promise.all([get(`${prefix}/components`), get(`${prefix}/status`)]),
    render: ([{ components }, status]) => ({
      badge: badge(status.state),
      content: [status.warnings.map((text) => warning(text)), table(COLUMNS, components.toSorted((a, b) => well(a) - well(b)))],
    }),
  });
