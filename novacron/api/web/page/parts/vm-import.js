// Imports an export, an OVA, or a descriptor with its disks.

import { get, post, upload } from "./api.js";
import { h, update } from "./dom.js";
import { withoutZeros } from "./extents.js";
import { bytes } from "./format.js";
import { field, nameField, openForm, pair, readFormValues, select, sizeField } from "./forms.js";
import { omissions } from "./notices.js";
import { buildTar, listTar } from "./tar.js";
import { button, errorBanner, facts, row, usageBar } from "./widgets.js";

const MAX_DESCRIPTOR_BYTES = 768 * 1024;
const VOLUME_SUFFIXES = ["", ".raw", ".qcow2", ".img", ".vmdk"];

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

/** Return the `archive` to upload and, unless it is an export, the node's `plan` for it. */
async function prepare(chosen, options) {
  const packed = chosen.length === 1 ? await listTar(chosen[0]) : [];
  const files = packed.length ? packed : chosen;
  const has = (name) => files.some((file) => file.name === name);
  if (packed.length && has("machine.json")) {
    if (options.networks || options.cpus || options.memory_bytes) throw new Error("An export keeps its networks, vCPUs and memory.");
    return { archive: chosen[0] };
  }
  const [descriptor] = [".ovf", ".xml", ".conf"].flatMap((suffix) => files.filter((file) => file.name.toLowerCase().endsWith(suffix)));
  if (!descriptor) throw new Error("Choose an uncompressed OVA or export, or an .ovf, .xml or .conf file together with its disks.");
  const plan = await post("/vms/import/plan", { ...options, descriptor: await readText(descriptor) });
  const missing = plan.disks.flatMap((disk) => disk.files).filter((name) => !VOLUME_SUFFIXES.some((suffix) => has(name + suffix)));
  if (missing.length) throw new Error(`Missing disks: ${missing.join(", ")}`);
  return { plan, archive: packed.length ? chosen[0] : buildTar(chosen) };
}

const describe = (plan) => [
  facts({
    Name: plan.name,
    vCPUs: plan.cpus,
    Memory: bytes(plan.memory_bytes),
    Hardware: [plan.os, plan.chipset, plan.firmware, plan.secure_boot && "Secure Boot", plan.tpm && "TPM"].filter(Boolean).join(", "),
    Clock: plan.clock,
    "Boot order": plan.boot_order.join(", "),
    ...Object.fromEntries(plan.disks.map((disk) => [disk.name, `${disk.bus}, ${disk.files.join(", ") || "blank"}`])),
    ...Object.fromEntries(plan.nics.map((nic, n) => [`net${n}`, `${nic.model}, ${nic.mac}, in network ${nic.network}${nic.source && `, from ${nic.source}`}`])),
  }),
  omissions(plan),
];

export async function importVm() {
  const [{ pools }, { networks }] = await Promise.all(["/pools", "/networks"].map(get));
  const hint = "An OVA or an export; or an OVF, libvirt XML or Proxmox .conf file together with its disks";
  const chooser = field("Files", null, { type: "file", multiple: true, required: true, hint });
  const input = chooser.querySelector("input");
  const output = h("div", { "aria-live": "polite" });
  const bar = h("div", {});

  async function dryRun() {
    try {
      const { plan } = await prepare([...input.files], readFormValues(input.form));
      update(output, plan ? describe(plan) : h("p", {}, "This is a NovaCron export, which has no dry run."));
    } catch (error) {
      update(output, errorBanner(error));
    }
    output.scrollIntoView({ block: "nearest" });
  }

  const fields = [
    chooser,
    pair(nameField("", false), select("Pool", "pool", pools.map(({ name }) => [name, name]), "local")),
    field("Networks", "networks", {
      placeholder: "Default",
      hint: `One for each NIC, in order, from: ${[...networks.map(({ name }) => name), "user"].join(", ")}`,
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
      const { plan, archive } = await prepare([...input.files], options);
      const { body, ...format } = await withoutZeros(archive, (done) => update(bar, usageBar(done, archive.size, "read", bytes)), signal);
      const query = new URLSearchParams({ ...options, ...format, size: archive.size, foreign: Boolean(plan) });
      return await upload(`/vms/import?${query}`, body, ({ loaded }) => update(bar, usageBar(loaded, body.size, "sent", bytes)), signal);
    } finally {
      update(bar, []);
    }
  });
}
