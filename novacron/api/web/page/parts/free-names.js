// Names for dialogs to suggest, which nothing has yet.

import { getOptional } from "./api.js";
import { shortName, typedName } from "./projects.js";

const MAX_LENGTH = 63;

/** Return `stem` with `suffix`, and a number if that is `taken`: web-base, web-base-2. Case does not tell names apart. */
export function freeName(taken, stem, suffix = "") {
  const used = new Set(taken.map((name) => name.toLowerCase()));
  for (let n = 1; ; n++) {
    const ending = suffix + (n > 1 ? `-${n}` : "");
    const name = ending ? stem.slice(0, MAX_LENGTH - ending.length).replace(/[-.]+$/, "") + ending : stem;
    if (!used.has(name.toLowerCase())) return name;
  }
}

/** Return the name for a restored VM: its former one, or else web-restored. */
export const formerName = (taken, name) => (freeName(taken, name) === name ? name : freeName(taken, name, "-restored"));

/** Return the name after the highest snapshot-N, so that the numbers keep their order when one is deleted. */
export function nextSnapshotName(snapshots) {
  const numbers = snapshots.map(({ name }) => Number(name.match(/^snapshot-(\d{1,9})$/i)?.[1] ?? 0));
  return `snapshot-${Math.max(snapshots.length, ...numbers) + 1}`;
}

/** A form may have a name with or without its project. */
const spellings = (things = []) => things.flatMap(({ name }) => [name, shortName(name), typedName(name)]);

// If a list cannot be loaded, the dialog still opens, and the node refuses a name that is taken.

export async function takenVmNames() {
  const { vms = [], elsewhere = [] } = await getOptional("/cluster/vms");
  return spellings([...vms, ...elsewhere]);
}

export const takenImageNames = async () => spellings((await getOptional("/cluster/images")).images);

/** Return a name for a copy of the VM `name`: web-2, or else web-3. */
export const cloneName = async (name) => freeName([name, ...(await takenVmNames())], name);
