// Notifications that show the progress and outcome of the user's requests.

import { get, isTemporary, NOT_SENT, path, post, sleep } from "./api.js";
import { h, refresh, update } from "./dom.js";
import { bytes, duration, rate } from "./format.js";
import { withManualLinks } from "./manual.js";
import { hasReport, reportSummary } from "./site-reports.js";
import { actionButton, badge, button, failure, link, note, row, warning } from "./widgets.js";

const SUCCESS_DISPLAY_MS = 5000;
const RETRY_MS = 2000;
const MAX_RETRIES = 300;

export const isActive = (task) => task.state === "waiting" || task.state === "running";

/** The tasks that are done even if they failed for some VMs, and the field of their result that lists those. */
export const FAILURE_FIELDS = {
  "node.undrain": "stayed",
  "cluster.rebalance": "failed",
  "cluster.shutdown": "failed",
  "cluster.test": "failed",
  "site.test": "failed",
  "site.switch": "failed",
  "site.take": "failed",
  "site.promote": "failed",
  "source.import": "failed",
  "vm.grow": "failed",
};

const failedParts = ({ kind, result }) => (!result?.dry_run && result?.[FAILURE_FIELDS[kind]]) || [];
export const taskState = (task) => (failedParts(task).length ? "failed" : task.state);
export const cancelTask = (task) => runRequest(() => post(path`/tasks/${task.id}/cancel`));

/** Open a notification and return its update function. Failures and warnings stay until closed. */
export function openNotification(title) {
  const element = h("div", { class: "card" });
  const close = () => element.remove();
  document.querySelector("#notices").append(element);
  return (state, ...content) => {
    const closer = button("×", close, { class: "plain", "aria-label": "Close" });
    update(element, [row(h("strong", {}, title), badge(state), closer), content]);
    if ((state === "done" || state === "cancelled") && !element.querySelector(".banner")) setTimeout(close, SUCCESS_DISPLAY_MS);
  };
}

/** Await the `request` that saves a setting of the cluster, and name the nodes that cannot use it. */
export async function withTrial(title, request) {
  const saved = await request;
  if (saved.warnings?.length) openNotification(title)("done", saved.warnings.map((text) => warning(text)));
  return saved;
}

export const bulletBanner = (tone, title, texts) =>
  texts?.length > 0 && h("div", { class: `banner ${tone}` }, title, h("ul", {}, texts.map((one) => h("li", {}, withManualLinks(one)))));

/** Render what an import does not carry over. */
export const omissions = (result) => bulletBanner("warn", "Not carried over:", result.not_carried_over);

const OUTCOMES = { running: "runs here", stopped: "is here, and stopped", trial: "runs here, isolated; its page reports the guest's addresses" };

/** Render what an import from a source has done with each VM. */
const importOutcomes = ({ vms }) =>
  vms.map((vm) => [
    h("p", {}, vm.id ? [link(vm.name, "machines", vm.id), ` ${OUTCOMES[vm.state] ?? vm.state}.`] : `${vm.source_vm} ${vm.state === "failed" ? "failed" : "was skipped"}.`, note(vm.why)),
    omissions(vm),
    bulletBanner("warn", "Warnings:", vm.warnings),
  ]);

/** Render a task's progress or result. */
export function progress(task) {
  if (task.error) return failure(task.error);
  if (!isActive(task)) {
    if (hasReport(task)) return reportSummary(task);
    if (task.kind === "source.import" && task.result.vms) return importOutcomes(task.result);
    if (failedParts(task).length) return failedParts(task).map(note);
    if (task.result.warning) return [warning(task.result.warning), omissions(task.result)];
    if (task.result.not_carried_over) return omissions(task.result);
    const downtime = task.result.downtime_seconds;
    return downtime ? `Downtime: ${duration(downtime)}` : "";
  }
  const { done, total, unit, text, per_second, seconds_left } = task.progress;
  const parts = [
    text,
    unit === "bytes" && total && `${bytes(done)} of ${bytes(total)}`,
    unit === "bytes" && per_second && rate(per_second),
    seconds_left && `${duration(seconds_left)} left`,
  ];
  const bar = h("progress", { "aria-label": "Progress", ...(total && { value: done, max: total }) });
  return [bar, note(parts.filter(Boolean).join(" · "))];
}

/**
 * Poll a task until it ends, even across a node restart, and return it. `onUpdate(task, error)` receives
 * each state and any polling error. Avoids `wait`: browsers allow only six connections per host.
 */
export async function waitForTask(task, onUpdate) {
  let failed;
  for (let delayMs = 100, retries = 0; isActive(task); delayMs = Math.min(1.5 * delayMs, 800)) {
    onUpdate?.(task, failed);
    await sleep(failed ? RETRY_MS : delayMs);
    try {
      [task, failed, retries] = [await get(path`/tasks/${task.id}`), null, 0];
    } catch (error) {
      if (!isTemporary(error) || ++retries > MAX_RETRIES) throw error;
      failed = error;
    }
  }
  return task;
}

/** Show a response's task, if any, in a notification until the task ends. */
export async function trackTask(title, { task, cost }) {
  refresh();
  if (!task) return;
  const show = openNotification(title);
  try {
    const canceller = () => actionButton("Cancel task", () => cancelTask(task));
    const last = await waitForTask(task, (now, error) =>
      error ? show("unknown", error.message, note("Retrying…")) : show("working", progress(now), note(cost), canceller()),
    );
    show(taskState(last), progress(last));
  } catch (error) {
    show("unknown", error.message, note("The task may still be running. See Tasks."));
  }
  refresh();
}

/** Send a request that needs no form, and show its outcome in a notification. */
export async function runRequest(work, title = "Request") {
  try {
    await trackTask(title, (await work()) ?? {});
  } catch (error) {
    if (error !== NOT_SENT) openNotification(title)("failed", failure({ what: error.message, ...error }));
  }
}
