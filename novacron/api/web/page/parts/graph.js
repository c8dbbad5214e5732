// Figures over time. Lines are SVG that stretches; all text is beside it, and keeps its size.

import { get } from "./api.js";
import { h, refresh, update } from "./dom.js";
import { bytes, moment, percent, rate } from "./format.js";
import { card, choice, empty, grid, note, row } from "./widgets.js";

/** Runs of samples that have `name`: no line crosses a time of which nothing is known. */
function runs(samples, name, step) {
  const found = [];
  for (const sample of samples.filter((one) => one[name] != null)) {
    if (sample.at - found.at(-1)?.at(-1).at <= 2 * step) found.at(-1).push(sample);
    else found.push([sample]);
  }
  return found;
}

/** `lines` maps members of the samples to their titles; `band` names a lower and an upper one. */
export function graph({ samples, end, step_seconds: step }, lines, format, band = []) {
  const names = Object.keys(lines);
  const measured = samples.filter((sample) => sample[names[0]] != null);
  if (!measured.length) return empty("Nothing was measured in this time.");
  // What began a few minutes ago fills the graph, rather than a corner of it.
  const start = Math.min(samples[0].at, end - 10 * step);
  const highest = Math.max(...measured.flatMap((one) => [...names, ...band].map((name) => one[name])));
  const least = format === percent ? 25 : 1024;
  const top = least * 2 ** Math.max(0, Math.ceil(Math.log2(highest / least)));
  const points = (run, name) =>
    run.map((one) => `${(100 * (one.at - start)) / (end - start)},${100 - (100 * one[name]) / top}`);
  const shape = (look, name, outline) =>
    h("path", { class: look, d: runs(samples, name, step).map((run) => `M${outline(run)}h0`).join("") });

  const legend = (sample) => [
    names.map((name, n) => h("span", { class: `badge line-${n}` }, `${lines[name]} ${format(sample[name])}`)),
    sample[band[0]] != null &&
      h("span", { class: "badge band" }, `Predicted ${band.map((name) => format(sample[name])).join(" to ")}`),
    note(moment(sample.at)),
  ];
  const tell = (svg, sample) => update(svg.closest("figure").lastChild, legend(sample));
  function onpointermove({ currentTarget: svg, offsetX }) {
    const off = (sample) => Math.abs(start + ((end - start) * offsetX) / svg.clientWidth - sample.at);
    tell(svg, measured.reduce((best, one) => (off(one) < off(best) ? one : best)));
  }

  const clock = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };
  if (end - start > 7200) clock.weekday = "short";
  if (step < 30) clock.second = "2-digit";
  const time = (part) => new Date(1000 * (start + part * (end - start))).toLocaleString([], clock);
  return h(
    "figure",
    {},
    h("div", { class: "scale" }, [top, top / 2, 0].map((value) => note(format(value)))),
    h(
      "svg",
      {
        viewBox: "0 0 100 100",
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `At most ${format(highest)}`,
        onpointermove,
        onpointerleave: (event) => tell(event.currentTarget, measured.at(-1)),
      },
      h("path", { class: "rule", d: "M0 0h100M0 50h100M0 100h100" }),
      band[0] && shape("band", band[0], (run) => [points(run, band[0]), points(run, band[1]).reverse()]),
      names.map((name, n) => shape(`line-${n}`, name, (run) => points(run, name))),
      names.map((name, n) => h("path", { class: `dot line-${n}`, d: `M${points(measured.slice(-1), name)}h0` })),
    ),
    h("div", { class: "times" }, [0, 0.5, 1].map((part) => note(time(part)))),
    h("figcaption", { class: "row" }, legend(measured.at(-1))),
  );
}

let span = "hour";

/** Never fails: a node that is away or of an older release has no graphs, but still a view. */
export const loadUsage = (subject) => get(`${subject}/usage?span=${span}`).catch((error) => ({ error }));

export function usageGraphs(title, usage) {
  function choose(chosen) {
    span = chosen;
    refresh();
  }
  if (usage.error) return empty(`No graphs: ${usage.error.message}`);
  return [
    row(h("h2", {}, title), choice("Time span", [["hour", "Last hour"], ["day", "Last day"]], span, choose)),
    grid(
      card("Processors", graph(usage, { cpu_percent: "Of one processor" }, percent)),
      card("Memory", graph(usage, { memory_bytes: "In use" }, bytes)),
      card("Disks", graph(usage, { read_bps: "Read", written_bps: "Written" }, rate)),
      card("Network", graph(usage, { received_bps: "Received", sent_bps: "Sent" }, rate)),
    ),
  ];
}
