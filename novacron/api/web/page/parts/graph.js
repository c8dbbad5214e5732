// Time-series graphs. The SVG stretches; text is kept outside it so that it does not scale.

import { getOptional } from "./api.js";
import { h, refresh, update } from "./dom.js";
import { bytes, count, dateTime, percent, rate } from "./format.js";
import { card, dropdown, empty, grid, note, row } from "./widgets.js";

/** Split the samples that have `name` into contiguous runs, so that no line spans a gap. */
function splitAtGaps(samples, name, step) {
  const found = [];
  for (const sample of samples.filter((one) => one[name] != null)) {
    if (sample.at - found.at(-1)?.at(-1).at <= 2 * step) found.at(-1).push(sample);
    else found.push([sample]);
  }
  return found;
}

/** Render a graph. `lines` maps sample fields to titles, `band` names the lower and upper bound
 * fields, and `whole` is appended to each value. */
export function graph({ samples, end, step_seconds: step }, lines, format, { band = [], whole = "" } = {}) {
  const names = Object.keys(lines);
  const measured = samples.filter((sample) => sample[names[0]] != null);
  if (!measured.length) return empty("No data for this period.");
  // Stretch a short history over the whole width.
  const start = Math.min(samples[0].at, end - 10 * step);
  const highest = Math.max(...measured.flatMap((one) => [...names, ...band].map((name) => one[name])));
  const minScale = format === percent ? 25 : 1024;
  const top = minScale * 2 ** Math.max(0, Math.ceil(Math.log2(highest / minScale)));
  const points = (run, name) =>
    run.map((one) => `${(100 * (one.at - start)) / (end - start)},${100 - (100 * one[name]) / top}`);
  const shape = (className, name, outline) =>
    h("path", { class: className, d: splitAtGaps(samples, name, step).map((run) => `M${outline(run)}h0`).join("") });

  const legend = (sample) => [
    names.map((name, n) => h("span", { class: `badge line-${n}` }, `${lines[name]} ${format(sample[name])} ${whole}`)),
    sample[band[0]] != null &&
      h("span", { class: "badge band" }, `Predicted ${band.map((name) => format(sample[name])).join(" to ")}`),
    note(dateTime(sample.at)),
  ];
  const updateLegend = (svg, sample) => update(svg.closest("figure").lastChild, legend(sample));
  function onpointermove({ currentTarget: svg, offsetX }) {
    const distance = (sample) => Math.abs(start + ((end - start) * offsetX) / svg.clientWidth - sample.at);
    updateLegend(svg, measured.reduce((best, one) => (distance(one) < distance(best) ? one : best)));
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
        "aria-label": `Peak ${format(highest)}`,
        onpointermove,
        onpointerleave: (event) => updateLegend(event.currentTarget, measured.at(-1)),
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

/** Fetch usage samples. They are optional: a peer that is down or of an older release has none. */
export const loadUsage = (subject) => getOptional(`${subject}/usage?span=${span}`);

/** Render CPU usage as a share of all `cpus`; the node reports 100 % per busy CPU. */
function cpuGraph(usage, cpus, noun) {
  const whole = `of ${count(cpus, noun)}`;
  const scaled = (sample) => ({ ...sample, cpu_percent: sample.cpu_percent && sample.cpu_percent / cpus });
  return graph({ ...usage, samples: usage.samples.map(scaled) }, { cpu_percent: "In use" }, percent, { whole });
}

/** Render the usage graphs of a `host` from /cluster/nodes, or of a `vm`. */
export function usageGraphs(title, usage, { host, vm, tools }) {
  function choose(chosen) {
    span = chosen;
    refresh();
  }
  const spans = dropdown("Time range", [["hour", "Last hour"], ["day", "Last day"]], span, choose);
  const head = row(h("h2", {}, title), tools, spans);
  if (usage.error) return [head, empty(`Graphs unavailable: ${usage.error.message}`)];
  // QEMU's overhead is included, so usage can exceed the VM's memory size.
  const whole = vm ? `of host memory, for a ${bytes(vm.memory_bytes)} VM` : `of ${host.memory_bytes ? bytes(host.memory_bytes) : "host memory"}`;
  return [
    head,
    grid(
      card("CPU", vm ? cpuGraph(usage, vm.cpus, "vCPU") : cpuGraph(usage, host.cpus || 1, "CPU")),
      card("Memory", graph(usage, { memory_bytes: "In use" }, bytes, { whole })),
      card("Disks", graph(usage, { read_bps: "Read", written_bps: "Written" }, rate)),
      card("Network", graph(usage, { received_bps: "Received", sent_bps: "Sent" }, rate)),
    ),
  ];
}
