// Which VMs have a promise that does not hold. The nodes judge each VM for it, so they are asked only while a list filters by that.

import { get } from "./api.js";
import { h, redraw } from "./dom.js";
import { empty, errorBanner, warning } from "./widgets.js";

const INTERVAL_MS = 10000;

export class VmChecks {
  /** The promises that do not hold, by VM id; null unless they are wanted and known. */
  broken = null;
  #isWanted = false;
  #unchecked = [];
  #error = null;
  #nextAt = 0;

  /** Keep the result up to date for as long as it `isWanted`. */
  follow(isWanted) {
    if (this.#isWanted && !isWanted) this.#take(null, [], null);
    if (isWanted && !this.#isWanted && this.#nextAt < Infinity) this.#nextAt = 0;
    this.#isWanted = isWanted;
    if (isWanted && performance.now() >= this.#nextAt) this.#load();
  }

  #take(broken, unchecked, error) {
    [this.broken, this.#unchecked, this.#error] = [broken, unchecked, error];
  }

  async #load() {
    this.#nextAt = Infinity;
    const { vms, unchecked = [], error } = await get("/cluster/vm-checks?failing=true").catch((error) => ({ error }));
    this.#nextAt = performance.now() + INTERVAL_MS;
    if (!this.#isWanted) return;
    this.#take(error ? null : new Map(vms.map((vm) => [vm.id, vm.promises.filter((one) => !one.holds)])), unchecked, error);
    redraw();
  }

  /** Render what stands in for the rows while nobody knows which they are: an empty list would say that all holds. */
  placeholder() {
    if (!this.#isWanted || this.broken) return null;
    return this.#error ? errorBanner(this.#error, "The VMs could not be checked. Retrying…") : h("div", { role: "status" }, empty("Checking what holds for each VM…"));
  }

  warnings = () => this.#unchecked.map((text) => warning(`Could not be checked: ${text}`));
}
