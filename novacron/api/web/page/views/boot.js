// Waterfall chart of a node's boot.

import { get, path } from "../parts/api.js";
import { perNodeView } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { dateTime, duration } from "../parts/format.js";
import { table } from "../parts/table.js";
import { badge, card, dropdown, errorBanner, note, row, warning } from "../parts/widgets.js";

const LEGEND = { "line-0": "working", "line-1": "on the critical path", idle: "waiting", bad: "failed" };

function waterfall(report) {
  const spans = [...report.prelude, ...report.phases];
  const total = Math.max(report.seconds, ...spans.map((span) => span.end));
  const place = (seconds) => (100 * Math.min(seconds ?? total, total)) / total;
  const bar = (className, { start, end }) =>
    h("i", {
      class: className,
      title: `From ${duration(start)} to ${duration(end)}`,
      style: `left: ${place(start)}%; width: ${place(end) - place(start)}%`,
    });
  const line = (name, { start, end }, ...bars) => [
    h("span", {}, name),
    h("div", {}, bars),
    note(duration(end && end - start)),
  ];

  function component({ name, attempts, phase_started, started }) {
    const good = report.critical_path.includes(name) ? "line-1" : "line-0";
    return line(
      name,
      { start: started, end: attempts.at(-1).end },
      bar("idle", { start: phase_started, end: started }),
      attempts.map((attempt) => bar(attempt.error ? "bad" : good, attempt)),
    );
  }

  const entered = report.components.filter((one) => one.attempts.length).sort((a, b) => a.started - b.started);
  return h(
    "div",
    { class: "waterfall" },
    report.prelude.map((step) => line(step.name, step, bar("line-1", step))),
    report.phases.map((phase) => [
      line(h("strong", {}, phase.name), phase, bar("phase", phase)),
      entered.filter((one) => one.phase === phase.name).map(component),
    ]),
    h("p", { class: "times" }, [0, total / 2, total].map((seconds) => note(duration(seconds)))),
  );
}

const FEATURE_COLUMNS = [
  { title: "Feature", value: (feature) => feature.name },
  { title: "Loaded after", cell: ({ loaded }) => (loaded === null ? "not loaded" : duration(loaded)) },
];

function loadTimes({ components, all_loaded }) {
  const features = components.filter((one) => "loaded" in one).sort((a, b) => a.loaded - b.loaded);
  if (!features.length) return null;
  const title = all_loaded ? `All features loaded after ${duration(all_loaded)}` : "Not all features have loaded";
  return card(title, table(FEATURE_COLUMNS, features));
}

function render([report, { reports }]) {
  const boots = reports.map((one) => [one.boot_id, `${dateTime(one.started)} (${duration(one.seconds)})`]);
  return {
    badge: badge(report.state),
    tools: dropdown("Boot", boots, report.boot_id, (other) => (location.hash = `/boot/${other}`)),
    content: [
      report.failure && errorBanner(report.failure),
      report.degraded.map(({ name, why }) => warning(`${name} was degraded: ${why}`)),
      card(
        `${report.failure ? "Failed" : "Ready"} after ${duration(report.seconds)}`,
        waterfall(report),
        row(Object.entries(LEGEND).map(([look, text]) => h("span", { class: `badge ${look}` }, text))),
      ),
      loadTimes(report),
    ],
  };
}

export default (id) =>
  perNodeView({
    title: "Boot",
    every: 60000,
    async load({ prefix }) {
      const history = await get(`${prefix}/boot/reports`);
      // The URL may name a boot of the previously selected node.
      const has = id && history.reports.some((one) => one.boot_id.startsWith(id));
      return [await get(prefix + (has ? path`/boot/reports/${id}` : "/boot")), history];
    },
    render,
  });
