// What a change would end, destroy or refuse. The node plans; the page adds no rules.

import { dryRunOf, transmit } from "./api.js";
import { h } from "./dom.js";
import { count, MAX_NAMED, someOf } from "./format.js";
import { withManualLinks } from "./manual.js";
import { shortName } from "./projects.js";
import { failure, note } from "./widgets.js";

const AT_ONCE = 8;
const TIMEOUT_MS = 20000;
const MAX_LINES = 20;
/** The outcomes that the page asks about. "changes" is among them because it may open a port. */
const LOSSES = ["destroys", "trashes", "ends", "changes"];
const ORDER = [...LOSSES, "stops", "restarts", "needs_restart", "begins"];

const NO_PLAN = { effects: [], omitted: 0, refusals: [], unknown: [], notes: [], unplanned: 0 };

const isLoss = (effect) => LOSSES.includes(effect.outcome);
// Not the text: its facts, such as the age of a replica, vary from one plan to the next.
const identity = ({ vm_id, outcome, kind, subject }) => JSON.stringify([vm_id, outcome, kind, subject]);
const unique = (texts) => [...new Set(texts)];

/** Replace a remedy about fail-over or replication, which names options of the command line. */
export const pageRemedy = (remedy) =>
  /--replicate/.test(remedy) ? "Keep the VM's disks, ISOs and kernel in shared pools; or else keep its disks in unshared pools, and set a replication interval." : remedy;

/** Return one plan for several of the node. */
export function merged(plans) {
  const all = (field) => plans.flatMap((plan) => plan?.[field] ?? []);
  const effects = new Map(all("effects").map((effect) => [effect.vm_id + effect.text, effect]));
  return {
    ...NO_PLAN,
    effects: [...effects.values()].sort((a, b) => ORDER.indexOf(a.outcome) - ORDER.indexOf(b.outcome)),
    omitted: all("omitted").reduce((sum, one) => sum + one, 0),
    refusals: all("refusal"),
    unknown: unique(all("unknown")),
    notes: unique(all("notes")),
  };
}

/** Never fails: a plan that cannot be made blocks nothing. */
const dryRun = (change) =>
  transmit({ ...dryRunOf(change), timeoutMs: TIMEOUT_MS }).catch((error) => ({
    unknown: [error.code === "api.no_route" ? "the node runs a release that makes no plans" : error.message],
  }));

/** Return the plan of `changes`. If there are too many for the time, its `unplanned` counts the rest. */
export async function planOf(changes) {
  const waiting = changes.filter(dryRunOf);
  const deadline = performance.now() + TIMEOUT_MS;
  const plans = [];
  async function worker() {
    while (waiting.length && performance.now() < deadline) {
      // In the order of the changes, whichever node answers first.
      plans.push(dryRun(waiting.shift()));
      await plans.at(-1);
    }
  }
  await Promise.all(Array.from({ length: AT_ONCE }, worker));
  return { ...merged(await Promise.all(plans)), unplanned: waiting.length };
}

/** Return the losses in `plan` that the plan `shown` lacks. */
function newLosses(plan, shown = NO_PLAN) {
  const known = new Set(shown.effects.map(identity));
  return plan.effects.filter((effect) => isLoss(effect) && !known.has(identity(effect)));
}

/** Return whether `plan` has something to ask about, beyond the plan `shown`. */
export const needsConsent = (plan, shown = NO_PLAN) =>
  newLosses(plan, shown).length > 0 || plan.unplanned > shown.unplanned || plan.refusals.some(({ code }) => !shown.refusals.some((one) => one.code === code));

/** Return a line for each effect or, if there are many, for those that differ in more than their VM. */
function lines(effects) {
  const predicate = ({ vm, text }) => (text.startsWith(`${vm} `) ? text.slice(vm.length + 1) : null);
  const groups = effects.length > MAX_LINES ? [...Map.groupBy(effects, (one) => predicate(one) ?? one).values()] : effects.map((one) => [one]);
  return groups.map((alike) => {
    const [first] = alike;
    if (alike.length > 1) return `Each of ${alike.length} VMs ${predicate(first)} (${someOf(alike.map((one) => shortName(one.vm)))})`;
    return predicate(first) ? `${shortName(first.vm)} ${predicate(first)}` : first.text;
  });
}

const items = (texts) => h("ul", {}, texts.map((text) => h("li", {}, withManualLinks(text))));

function banner(tone, title, texts) {
  const rest = texts.slice(MAX_LINES);
  const more = rest.length > 0 && h("details", {}, h("summary", {}, `And ${rest.length} more`), items(rest));
  return texts.length > 0 && h("div", { class: `banner ${tone}` }, title, items(texts.slice(0, MAX_LINES)), more);
}

const unknownBanner = (texts) => banner("idle", "Could not be checked:", texts);

function refusalBanner(refusals) {
  const title = refusals.length > 1 ? `${refusals.length} changes would be refused:` : "This would be refused:";
  const item = (one) => h("li", {}, failure({ ...one, remedy: pageRemedy(one.remedy) }));
  const more = refusals.length > MAX_NAMED && note(`And ${refusals.length - MAX_NAMED} more`);
  return h("div", { class: "banner bad", role: "alert" }, title, h("ul", {}, refusals.slice(0, MAX_NAMED).map(item)), more);
}

/** Render what a change would do. */
export function renderPlan({ effects, omitted, refusals, unknown, notes, unplanned }) {
  const losses = effects.filter(isLoss);
  const gaps = [...unknown, ...(unplanned ? [`there was no time for ${unplanned} of the changes`] : [])];
  return [
    refusals.length > 0 && refusalBanner(refusals),
    banner(losses[0]?.outcome === "destroys" ? "bad" : "warn", "With this change:", lines(losses)),
    banner("idle", losses.length ? "Also:" : "With this change:", [...lines(effects.filter((one) => !isLoss(one))), ...notes]),
    omitted > 0 && note(`The node has left out ${count(omitted, "more effect")}, none of them graver.`),
    unknownBanner(gaps),
    !losses.length && !refusals.length && !gaps.length && note("Checked: no VM loses anything."),
  ];
}

/** Render what the plan of a change that was `made` has beyond the plan `shown`. Returns no elements if that is nothing. */
export function renderSurprises(made, shown = NO_PLAN) {
  // A dialog that has named one gap has said that its plan is incomplete.
  const gaps = shown.unknown.length ? [] : made.unknown;
  return [banner("warn", "With this change:", lines(newLosses(made, shown))), unknownBanner(gaps)].filter(Boolean);
}
