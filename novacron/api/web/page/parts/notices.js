// Notifications that show the progress and outcome of the user's requests.

import { get, isTemporary, NOT_SENT, path, post, sleep } from "./api.js";
import { h, refresh, update } from "./dom.js";
import { bytes, duration, rate } from "./format.js";
import { outcomeBadge, reportNotice } from "./task-reports.js";
import { actionButton, button, failure, note, row, warning } from "./widgets.js";

const SUCCESS_DISPLAY_MS = 5000;
const RETRY_MS = 2000;
const MAX_RETRIES = 300;

export const isActive = (task) => task.state === "waiting" || task.state === "running";

export const cancelTask = (task) => runRequest(() => post(path`/tasks/${task.id}/cancel`));

/** Open a notification and return its update function. Failures and warnings stay until closed. */
export function openNotification(title) {
  const element = h("div", { class: "card" });
  const close = () => element.remove();
  document.querySelector("#notices").append(element);
  return (state, ...content) => {
    const closer = button("×", close, { class: "plain", "aria-label": "Close" });
    update(element, [row(h("strong", {}, title), outcomeBadge({ outcome: state }), closer), content]);
    if ((state === "done" || state === "cancelled") && !element.querySelector(".banner")) setTimeout(close, SUCCESS_DISPLAY_MS);
  };
}

/** Await the `request` that saves a setting of the cluster, and name the nodes that cannot use it. */
export async function withTrial(title, request) {
  const saved = await request;
  if (saved.warnings?.length) openNotification(title)("done", saved.warnings.map((text) => warning(text)));
  return saved;
}

/** Render the progress of an active task. */
export function progressBar(task) {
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
      error ? show("unknown", error.message, note("Retrying…")) : show("working", progressBar(now), note(cost), canceller()),
    );
    show(last.outcome, last.error ? failure(last.error) : reportNotice(last));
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
