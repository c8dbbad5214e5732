// Time-series graphs. The SVG stretches; text is kept outside it so that it does not scale.

import { getOptional } from "./api.js";
import { h, redraw, refresh } from "./dom.js";
import { bytes, count, dateTime, day, percent, rate } from "./format.js";
import { card, dropdown, empty, note, row } from "./widgets.js";

/** Split the samples that have `name` into contiguous runs, so that no line spans a gap. */
function splitAtGaps(samples, name, step) {
  const found = [];
  for (const sample of samples.filter((one) => one[name] != null)) {
    if (sample.at - found.at(-1)?.at(-1).at <= 2 * step) found.at(-1).push(sample);
    else found.push([sample]);
  }
  return found;
}

const ARROW_STEPS = { ArrowLeft: -1, ArrowRight: 1, PageUp: -10, PageDown: 10, Home: -Infinity, End: Infinity };

/** The graph under the pointer or in focus, and the time of the sample that its legend shows. */
let inspected = {};

function axisFormat(seconds, step) {
  if (seconds > 300 * 86400) return { month: "short", year: "numeric" };
  if (seconds > 3 * 86400) return { day: "numeric", month: "short" };
  return { hour: "2-digit", minute: "2-digit", hourCycle: "h23", ...(seconds > 7200 && { weekday: "short" }), ...(step < 30 && { second: "2-digit" }) };
}

/** Render a graph. `lines` maps sample fields to titles, `band` names the lower and upper bound
 * fields, `whole` is appended to the first value, and `key` tells apart graphs of the same fields. */
export function graph({ samples, end, step_seconds: step }, lines, format, { band = [], whole = "", key = "" } = {}) {
  const names = Object.keys(lines);
  const measured = samples.filter((sample) => names.some((name) => sample[name] != null));
  if (!measured.length) return empty("No data for this period.");
  // Stretch a short history over the whole width.
  const start = Math.min(samples[0].at, end - 10 * step);
  const highest = Math.max(...measured.flatMap((one) => [...names, ...band].map((name) => one[name] ?? 0)));
  const minScale = format === percent ? 25 : 1024;
  const top = minScale * 2 ** Math.max(0, Math.ceil(Math.log2(highest / minScale)));
  const points = (run, name) =>
    run.map((one) => `${(100 * (one.at - start)) / (end - start)},${100 - (100 * one[name]) / top}`);
  const shape = (className, name, outline) =>
    h("path", { class: className, d: splitAtGaps(samples, name, step).map((run) => `M${outline(run)}h0`).join("") });

  const id = key + names.join();
  const shown = (inspected.id === id && measured.find((one) => one.at === inspected.at)) || measured.at(-1);
  function inspect(sample) {
    if (inspected.id === id && inspected.at === sample?.at) return;
    inspected = { id, at: sample?.at };
    redraw();
  }
  function onpointermove({ currentTarget: svg, offsetX }) {
    const distance = (sample) => Math.abs(start + ((end - start) * offsetX) / svg.clientWidth - sample.at);
    inspect(measured.reduce((best, one) => (distance(one) < distance(best) ? one : best)));
  }
  function onkeydown(event) {
    if (!Object.hasOwn(ARROW_STEPS, event.key) || event.altKey) return;
    event.preventDefault();
    inspect(measured[Math.max(0, Math.min(measured.length - 1, measured.indexOf(shown) + ARROW_STEPS[event.key]))]);
  }

  const clock = new Intl.DateTimeFormat([], axisFormat(end - start, step));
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
        tabindex: 0,
        "aria-label": `Peak ${format(highest)}. Arrow keys move through time.`,
        onpointermove,
        onkeydown,
        onpointerleave: () => inspect(null),
        onblur: () => (inspected = {}),
      },
      h("path", { class: "rule", d: "M0 0h100M0 50h100M0 100h100" }),
      band[0] && shape("band", band[0], (run) => [points(run, band[0]), points(run, band[1]).reverse()]),
      names.map((name, n) => shape(`line-${n}`, name, (run) => points(run, name))),
      names.map((name, n) => shown[name] != null && h("path", { class: `dot line-${n}`, d: `M${points([shown], name)}h0` })),
    ),
    h("div", { class: "times" }, [0, 0.5, 1].map((part) => note(clock.format(1000 * (start + part * (end - start)))))),
    h(
      "figcaption",
      { class: "row" },
      names.map((name, n) => h("span", { class: `badge line-${n}` }, `${lines[name]} ${format(shown[name])} ${n ? "" : whole}`)),
      shown[band[0]] != null && h("span", { class: "badge band" }, `Predicted ${band.map((name) => format(shown[name])).join(" to ")}`),
      note(step < 86400 ? dateTime(shown.at) : day(shown.at + step / 2)),
    ),
  );
}

const SPANS = ["hour", "day", "week", "month", "year"];
let span = "hour";

/** Fetch usage samples. They are optional: a peer that is down or of an older release has none. */
export const loadUsage = (subject) => getOptional(`${subject}/usage?span=${span}`);

/** Render CPU usage as a share of all `cpus`; the node reports 100 % per busy CPU. */
function cpuGraph(usage, cpus, noun, most = Infinity) {
  const whole = `of ${count(cpus, noun)}`;
  const scaled = (sample) => ({ ...sample, cpu_percent: sample.cpu_percent && Math.min(most, sample.cpu_percent / cpus) });
  return graph({ ...usage, samples: usage.samples.map(scaled) }, { cpu_percent: "In use" }, percent, { whole });
}

/** What QEMU holds includes the guest's caches and its own overhead, so it can exceed the VM's size. */
function vmMemoryGraph(usage, vm) {
  const size = bytes(vm.running_memory_bytes ?? vm.memory_bytes);
  if (usage.samples.some((sample) => sample.guest_memory_bytes != null)) {
    return graph(usage, { guest_memory_bytes: "Guest", memory_bytes: "On the host" }, bytes, { whole: `of ${size}` });
  }
  return [
    graph(usage, { memory_bytes: "On the host" }, bytes, { whole: `for a ${size} VM` }),
    note("The guest does not report its own use. That needs the virtio balloon driver."),
  ];
}

/** Render the usage graphs of a `host` from /cluster/nodes, or of a `vm`. */
export function usageGraphs(title, usage, { host, vm, tools }) {
  function choose(chosen) {
    span = chosen;
    refresh();
  }
  const spans = dropdown("Time range", SPANS.map((one) => [one, `Last ${one}`]), span, choose);
  const head = row(h("h2", {}, title), tools, spans);
  if (usage.error) return [head, empty(`Graphs unavailable: ${usage.error.message}`)];
  if (!usage.samples.length) return [head, empty(`No data for this period. A ${vm ? "VM" : "node"} is measured every 15 seconds while it runs.`)];
  const ofHost = { whole: `of ${host?.memory_bytes ? bytes(host.memory_bytes) : "host memory"}` };
  const hasUserNic = vm?.nics.some((nic) => nic.kind === "user");
  return [
    head,
    h(
      "div",
      { class: "grid graphs", key: "graphs" },
      card("CPU", vm ? cpuGraph(usage, vm.running_cpus ?? vm.cpus, "vCPU") : cpuGraph(usage, host.cpus || 1, "CPU", host.cpus ? 100 : Infinity)),
      card("Memory", vm ? vmMemoryGraph(usage, vm) : graph(usage, { memory_bytes: "In use" }, bytes, ofHost)),
      card("Disks", graph(usage, { read_bps: "Read", written_bps: "Written" }, rate)),
      card(
        "Network",
        graph(usage, { received_bps: "Received", sent_bps: "Sent" }, rate),
        note(hasUserNic && "The user network has no counters. Its traffic is shown only while the guest agent runs."),
      ),
    ),
  ];
}
