// Imports an export, an OVA, or a descriptor with its disks.

import { get, post, upload } from "./api.js";
import { h, update } from "./dom.js";
import { withoutZeros } from "./extents.js";
import { bytes } from "./format.js";
import { field, nameField, openForm, pair, readFormValues, select, sizeField } from "./forms.js";
import { networkChoices } from "./network-forms.js";
import { poolChoices } from "./pool-choices.js";
import { defaultPool, shortName, targetProject } from "./projects.js";
import { buildTar, listTar } from "./tar.js";
import { defaultNetwork } from "./vm-defaults.js";
import { omissions } from "./task-reports.js";
import { button, errorBanner, facts, row, usageBar } from "./widgets.js";

const MAX_DESCRIPTOR_BYTES = 768 * 1024;
const VOLUME_SUFFIXES = ["", ..."raw qcow2 img vmdk vdi vhd vhdx gz xz zst bz2 lz4 zip".split(" ").map((one) => `.${one}`)];
const GZIP = "1f8b";
// The first bytes of gzip, xz, zstd (twice), bzip2, lz4 and zip.
const PACKED = [GZIP, "fd377a58", "28b52ffd", "502a4d18", "425a68", "04224d18", "504b0304"];

async function readText(file) {
  if (file.size > MAX_DESCRIPTOR_BYTES) throw new Error(`${file.name} is larger than 768 KiB.`);
  const data = new Uint8Array(await file.arrayBuffer());
  const utf16 = data[0] === 0xfe || data[0] === 0 ? "utf-16be" : (data[0] === 0xff || data[1] === 0) && "utf-16le";
  const text = new TextDecoder(utf16 || "utf-8").decode(data);
  if (utf16 || !text.includes("\ufffd")) return text;
  try {
    return new TextDecoder(/encoding\s*=\s*["']([\w-]+)/i.exec(text.slice(0, 1024))[1], { fatal: true }).decode(data);
  } catch {
    return new TextDecoder("windows-1252").decode(data);
  }
}

/** Return the files at the start of a gzipped tar archive, the last of which may be cut. */
async function listGzipStart(archive) {
  const reader = archive.stream().pipeThrough(new DecompressionStream("gzip")).getReader();
  const pieces = [];
  for (let size = 0; size < 2 * MAX_DESCRIPTOR_BYTES; size += pieces.at(-1).length) {
    const { value } = await reader.read();
    if (!value) return listTar(new Blob(pieces));
    pieces.push(value);
  }
  await reader.cancel();
  return (await listTar(new Blob(pieces))).slice(0, -1);
}

const findDescriptor = (files, suffixes) => suffixes.flatMap((suffix) => files.filter((file) => file.name.toLowerCase().endsWith(suffix)))[0];
const unescaped = (name) => name.replace(/(%[0-9a-f]{2})+/gi, (run) => new URLSearchParams(`x=${run}`).get("x"));

/** Return the `archive` to upload, whether it is `foreign`, and the `descriptor` if a browser can read it. */
async function inspect(chosen) {
  const packed = chosen.length === 1 ? await listTar(chosen[0]) : [];
  const start = [...new Uint8Array(await chosen[0].slice(0, 4).arrayBuffer())].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  if (chosen.length === 1 && !packed.length && PACKED.some((magic) => start.startsWith(magic))) {
    // The node unpacks it, and reports any damage.
    const first = start.startsWith(GZIP) ? await listGzipStart(chosen[0]).catch(() => []) : [];
    if (first[0]?.name === "machine.json") throw new Error(`${chosen[0].name} is a compressed export. Unpack it first.`);
    return { archive: chosen[0], foreign: true, descriptor: findDescriptor(first, [".ovf"]) };
  }
  const spec = packed.find((file) => file.name === "machine.json");
  if (spec) return { archive: chosen[0], foreign: false, descriptor: spec };
  const files = packed.length ? packed : chosen;
  const descriptor = findDescriptor(files, [".ovf", ".vmx", ".xml", ".conf"]);
  if (!descriptor) throw new Error("Choose an OVA or an export, or an .ovf, .vmx, .xml or .conf file together with its disks.");
  return { archive: packed.length ? chosen[0] : buildTar(chosen), foreign: true, descriptor, names: files.map((file) => file.name) };
}

/** Return what `inspect` does, and the node's `plan` if there is one. */
async function prepare(chosen, options, dryRun = false) {
  if (!chosen.length) throw new Error("Choose the files to import.");
  const found = await inspect(chosen);
  if (!found.foreign && (options.networks || options.cpus || options.memory_bytes)) throw new Error("An export keeps its networks, vCPUs and memory.");
  if (!found.descriptor || !(found.foreign || dryRun)) return found;
  const plan = await post("/vms/import/plan", { ...options, descriptor: await readText(found.descriptor) });
  const names = found.names?.flatMap((name) => [name, unescaped(name)]);
  const has = (name) => VOLUME_SUFFIXES.some((suffix) => names.includes(name.split("/").at(-1) + suffix));
  const missing = names ? plan.disks.flatMap((disk) => disk.files).filter((name) => !has(name)) : [];
  if (missing.length) throw new Error(`Missing disks: ${missing.join(", ")}`);
  return { ...found, plan };
}

function guestName({ former_guest_name: before, guest_name: after }) {
  if (!after) return "";
  if (before === after) return `, still ${after}`;
  return before ? `, ${before} becomes ${after}` : `, as ${after}`;
}

/** Return the facts about the VM of `plan`; `origin(disk)` says where a disk comes from. */
export const plannedFacts = (plan, origin) => ({
  Name: plan.name,
  vCPUs: plan.cpus,
  Memory: bytes(plan.memory_bytes),
  Hardware: [plan.os, plan.chipset, plan.firmware, plan.secure_boot && "Secure Boot", plan.tpm && "TPM"].filter(Boolean).join(", "),
  Clock: plan.clock,
  "Boot order": plan.boot_order.join(", "),
  ...Object.fromEntries(plan.disks.map((disk) => [disk.name, `${disk.bus}, ${origin(disk)}`])),
  ...Object.fromEntries(plan.nics.map((nic, n) => [`net${n}`, `${nic.model}, ${nic.mac}, in network ${nic.network}${nic.source && `, from ${nic.source}`}${guestName(nic)}`])),
});

const describe = (plan) => [facts(plannedFacts(plan, (disk) => disk.files.join(", ") || "blank")), omissions(plan)];

export async function importVm() {
  const [{ pools }, { networks }] = await Promise.all([get("/pools"), get("/networks")]);
  const choices = networkChoices(networks, targetProject());
  const usable = choices.map(([name]) => shortName(name));
  const usual = shortName(defaultNetwork(networks, choices, targetProject()));
  const hint = "An export or an OVA, which may be compressed; or an OVF, .vmx, libvirt XML or Proxmox .conf file together with its disks";
  const chooser = field("Files", null, { type: "file", multiple: true, required: true, hint });
  const input = chooser.querySelector("input");
  const output = h("div", { "aria-live": "polite" });
  const bar = h("div", {});

  async function dryRun() {
    try {
      const { plan } = await prepare([...input.files], readFormValues(input.form), true);
      update(output, plan ? describe(plan) : h("p", {}, "A browser cannot look into this archive. Import it, or unpack it for a dry run."));
    } catch (error) {
      update(output, errorBanner(error));
    }
    output.scrollIntoView({ block: "nearest" });
  }

  const fields = [
    chooser,
    pair(nameField("", false), select("Pool", "pool", poolChoices(pools, targetProject()), defaultPool())),
    field("Networks", "networks", {
      placeholder: usual === "user" ? "Default: user (NAT through the host)" : `Default: ${usual ?? "none"}`,
      hint: `One for each NIC, in order, from: ${usable.join(", ") || "none"}`,
      parse: (text) => text.split(/[\s,;]+/).filter(Boolean).join(),
    }),
    pair(
      field("vCPUs", "cpus", { type: "number", min: 1, parse: Number, placeholder: "Unchanged" }),
      sizeField("Memory", "memory_bytes", { placeholder: "Unchanged" }),
    ),
    row(button("Dry run", dryRun)),
    output,
    bar,
  ];
  openForm("Import VM", "Import", fields, async (options, signal) => {
    update(output, []);
    try {
      const { foreign, archive } = await prepare([...input.files], options);
      const { body, ...format } = await withoutZeros(archive, (done) => update(bar, usageBar(done, archive.size, "read", bytes)), signal);
      const query = new URLSearchParams({ ...options, ...format, size: archive.size, foreign });
      return await upload(`/vms/import?${query}`, body, ({ loaded }) => update(bar, usageBar(loaded, body.size, "sent", bytes)), signal);
    } finally {
      update(bar, []);
    }
  });
}
