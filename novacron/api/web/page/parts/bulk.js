// Runs one request for each of many VMs, a few at a time, and reports on all in one notification.

import { transmit } from "./api.js";
import { obtainConsent, surprises } from "./consent.js";
import { h, refresh } from "./dom.js";
import { count, ORDER, someOf } from "./format.js";
import { openNotification, waitForTask } from "./notices.js";
import { shortName } from "./projects.js";
import { button, note, usageBar, warning } from "./widgets.js";

const AT_ONCE = 8;
const NAMES_WITHOUT_SCROLLING = 30;

const names = (vms) => someOf(vms.map((vm) => shortName(vm.name)));

/** Return a title such as "Stop web" or "Stop 3 VMs". */
export const bulkTitle = (verb, vms) => `${verb} ${vms.length === 1 ? shortName(vms[0].name) : count(vms.length, "VM")}`;

/** Render all the VMs that a dialog is about, by node. */
export function targetList(vms) {
  const nodes = [...Map.groupBy(vms, (vm) => vm.node)].sort(([a], [b]) => ORDER.compare(a, b));
  const name = (vm, n, all) => [" ", h("span", { class: "name" }, shortName(vm.name), n < all.length - 1 && ",")];
  const line = ([node, some]) => h("p", {}, h("strong", {}, `${count(some.length, "VM")} on ${node}:`), some.map(name));
  return h("div", { class: "targets", role: "group", "aria-label": "Affected VMs", tabindex: vms.length > NAMES_WITHOUT_SCROLLING && 0 }, nodes.map(line));
}

/** Wait for the task of `response`, if it has one, and return its warning. Throws unless the task is done. */
async function finish(response) {
  if (!response?.task) return null;
  const { state, error, result } = await waitForTask(response.task).catch((cause) => {
    throw new Error(`the task may still be running: ${cause.message}`);
  });
  if (state === "done") return result?.warning;
  throw Object.assign(new Error(error ? [error.what, error.why].filter(Boolean).join(": ") : state), { node: error?.node });
}

async function work(title, waiting, skipped, changeOf, consent, atOnce) {
  const show = openNotification(title);
  const total = waiting.length;
  const [failures, warnings, responses] = [[], [], []];
  let [ended, dropped] = [0, []];

  function dropRest() {
    dropped = waiting.splice(0);
    showProgress();
  }
  const showProgress = () =>
    show("working", usageBar(ended, total - dropped.length, "VMs done"), waiting.length > 0 && [note("Keep this page open until all have begun."), button("Skip the rest", dropRest)]);

  async function worker() {
    for (let vm; (vm = waiting.shift()); ended++) {
      showProgress();
      try {
        const change = await changeOf(vm);
        const response = change && (await transmit(change));
        const text = await finish(response);
        responses.push({ plan: response?.plan });
        if (text) warnings.push(`${shortName(vm.name)}: ${text}`);
      } catch (error) {
        failures.push(`${shortName(vm.name)}${error.node ? ` on ${error.node}` : ""}: ${error.message}`);
      }
    }
    showProgress();
  }

  // The nodes know nothing of the VMs that still wait here.
  const askBeforeLeaving = (event) => waiting.length > 0 && event.preventDefault();
  addEventListener("beforeunload", askBeforeLeaving);
  await Promise.all(Array.from({ length: atOnce }, worker));
  removeEventListener("beforeunload", askBeforeLeaving);
  show(
    failures.length ? "failed" : dropped.length ? "cancelled" : "done",
    failures.length > 0 && [h("p", {}, `${failures.length} of ${count(ended, "VM")} failed:`), failures.toSorted().map(note)],
    dropped.length > 0 && warning(`Not begun: ${names(dropped)}`),
    warnings.map((text) => warning(text)),
    responses.length > 0 && surprises(consent, responses),
    [...skipped].map(([why, some]) => note(`${why}: ${names(some)}`)),
  );
  refresh();
}

/** Return the changes to be planned. A VM whose change cannot be prepared fails later, where that is reported. */
async function prepareAll(vms, changeOf) {
  const changes = [];
  for (let at = 0; at < vms.length; at += AT_ONCE) {
    changes.push(...(await Promise.allSettled(vms.slice(at, at + AT_ONCE).map(async (vm) => changeOf(vm)))));
  }
  return changes.map(({ value }) => value).filter(Boolean);
}

/**
 * Obtain consent to the plan for all VMs, as consent.js does, and then change them in the background. `changeOf(vm)`
 * prepares the request, if one is needed, and is called again just before it is sent. At most `atOnce` requests and
 * their tasks are under way. `skip(vm)` may return why a VM needs nothing, such as "Already running". A VM from a list
 * has `isListed()`, and is left alone if it has dropped out of that list's filter while the dialog was open.
 */
export async function runOnEach(title, vms, changeOf, { atOnce = AT_ONCE, skip } = {}) {
  const skipped = Map.groupBy(vms, (vm) => (vm.isListed?.() === false ? "No longer in the list, and left alone" : skip?.(vm) || ""));
  const chosen = skipped.get("") ?? [];
  skipped.delete("");
  work(title, chosen, skipped, changeOf, await obtainConsent(prepareAll(chosen, changeOf)), atOnce);
}
