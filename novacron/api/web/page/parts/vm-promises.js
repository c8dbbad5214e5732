// What was asked for a VM, and whether it holds. Its node judges; the page adds no rules.

import { h } from "./dom.js";
import { withManualLinks } from "./manual.js";
import { pageRemedy } from "./plans.js";
import { badge, card, note, warning } from "./widgets.js";

const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const broken = (vm) => vm.promises.filter((one) => !one.holds);

function promiseItem(vm, { holds, text, why, remedy }) {
  const linked = (message) => withManualLinks(message, { vm: vm.full_name, node: vm.node });
  return h(
    "li",
    {},
    holds ? badge("holds", "ok") : badge("does not hold", "failed"),
    h("div", {}, capitalized(text), why && h("p", {}, linked(`Why: ${why}`)), note(linked(pageRemedy(remedy)))),
  );
}

export function promisesCard(vm) {
  const { promises = [], unchecked = ["the VM's node runs a release that does not check this"] } = vm;
  const sorted = promises.toSorted((a, b) => a.holds - b.holds);
  return card(
    "What holds",
    sorted.length > 0 && h("ul", { class: "promises" }, sorted.map((one) => promiseItem(vm, one))),
    unchecked.map((text) => note(`Could not be checked: ${text}`)),
    !sorted.length && !unchecked.length && note("Nothing was asked for this VM, such as fail-over, backups or protection from deletion."),
  );
}

/** Render what does not hold, for the tabs that lack the card. */
export const brokenPromiseWarnings = (vm) => vm.promises && broken(vm).map(({ text, why }) => warning(`Does not hold: ${text}. Why: ${why}`));
