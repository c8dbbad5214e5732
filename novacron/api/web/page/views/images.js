// Images of all nodes. A node fetches a missing image, or uses it in place in a shared pool.

import { call, get, path, post, upload } from "../parts/api.js";
import { withoutZeros } from "../parts/extents.js";
import { clusterHeading } from "../parts/cluster.js";
import { h, update } from "../parts/dom.js";
import { bytes, day, ORDER } from "../parts/format.js";
import { confirm, field, nameField, openForm, openOnce, select } from "../parts/forms.js";
import { poolChoices, poolForIsos } from "../parts/pool-choices.js";
import { allows, defaultPool, isShared, sharedRemark, shortName, targetProject } from "../parts/projects.js";
import { createVm } from "../parts/vm-forms.js";
import { listColumn, Listing } from "../parts/table.js";
import { describeDefaults } from "../parts/templates.js";
import { actionButton, note, usageBar } from "../parts/widgets.js";

const KINDS = { disk: "Disk", iso: "ISO", boot: "Kernel or initrd" };

async function poolField({ mayBeIso }) {
  const { pools } = await get("/pools");
  const project = targetProject();
  const hint = pools.some((pool) => pool.shared) && `${mayBeIso ? "To fail over from a shared pool, a VM needs its ISO in one too. " : ""}A disk image is cloned fastest within its own pool`;
  return select("Storage pool", "pool", poolChoices(pools, project), defaultPool(project), { hint, "data-for-isos": poolForIsos(pools, project) });
}

/** Suggest a shared pool only for an ISO or kernel: a disk image there would be copied for each VM in the usual pool. */
function suggestPool({ form }) {
  const { file, url, kind, pool } = form.elements;
  const usual = pool.value;
  let isChosen = false;
  form.addEventListener("change", ({ target }) => {
    isChosen ||= target === pool;
    const isMedium = kind.value ? kind.value !== "disk" : /\.iso(\.\w+)?([?#]|$)/i.test((file ?? url).value.trim());
    if (!isChosen) pool.value = isMedium ? pool.dataset.forIsos : usual;
  });
}

const imageFields = async () => [
  nameField("", false),
  await poolField({ mayBeIso: true }),
  select("Kind", "kind", [["", "Detect automatically"], ...Object.entries(KINDS)]),
  field("Checksum", "checksum", { placeholder: "Optional", hint: "SHA-256 or SHA-512 of the file before unpacking, or the URL of a list that has it" }),
];

async function uploadImage() {
  const bar = h("div", {});
  const hint = "qcow2, raw, VMDK, VHD, VHDX, VDI or ISO; may be compressed or in an archive";
  const fields = [field("File", "file", { type: "file", required: true, hint }), await imageFields(), bar];
  const opened = openForm("Upload image", "Upload", fields, async ({ file, ...wanted }, signal) => {
    try {
      const scanned = (done) => update(bar, usageBar(done, file.size, "read", bytes));
      const { body, ...format } = await withoutZeros(file, scanned, signal);
      const query = new URLSearchParams({ ...wanted, ...format, file: file.name, size: file.size });
      const show = ({ loaded }) => update(bar, usageBar(loaded, body.size, "sent", bytes));
      return await upload(`/images/upload?${query}`, body, show, signal);
    } finally {
      update(bar, []);
    }
  });
  suggestPool(opened);
}

async function importFromUrl() {
  const url = field("URL", "url", { type: "url", required: true, hint: "Downloaded by the node, not by your browser" });
  suggestPool(openForm("Import image", "Import", [url, await imageFields()], (request) => post("/images", request)));
}

async function importFromCatalog() {
  const { catalog } = await get("/image-catalog");
  const choices = catalog.map(({ name }) => [name, name]);
  const image = select("Image", "url", choices, undefined, { hint: "The node downloads it and verifies its checksum" });
  openForm("Import from catalog", "Import", [image, nameField("", false), await poolField({ mayBeIso: false })], (request) => post("/images", request));
}

const deleteImage = (image) =>
  confirm(`Delete ${shortName(image.reference)}`, "Delete", "The image will be removed from all nodes.", () =>
    call("DELETE", path`/cluster/images/${image.id}`),
  );

const COLUMNS = [
  {
    title: "Name",
    long: true,
    value: (image) => shortName(image.reference),
    cell: (image) => [shortName(image.reference), note(image.source !== shortName(image.name) && image.source), note(image.defaults && describeDefaults(image.defaults)), note(sharedRemark(image))],
  },
  { title: "Kind", minor: true, value: (image) => image.kind },
  { title: "Size", value: (image) => image.file_bytes, cell: (image) => bytes(image.file_bytes) },
  listColumn("Nodes", (image) => image.nodes.toSorted(ORDER.compare)),
  listColumn("Pools", (image) => [...new Set(image.copies.map(({ pool }) => pool))]),
  listColumn("Used by", (image) => image.uses.map(shortName)),
  { title: "Source", unlisted: true, value: (image) => image.source },
  { title: "Added", minor: true, value: (image) => image.created_at, cell: (image) => day(image.created_at) },
  {
    end: true,
    cell: (image) => [
      image.kind !== "boot" && actionButton("Create VM", () => openOnce(() => createVm(image))),
      !isShared(image) && actionButton("Delete", () => deleteImage(image)),
    ],
  },
];

export default () => {
  const listing = new Listing("images", COLUMNS, "Name");
  return {
    title: "Images",
    load: () => get("/cluster/images"),
    render: ({ images }) => [
      clusterHeading(
        "Images",
        allows(targetProject(), "downloads") && [
          actionButton("Import from catalog", () => openOnce(importFromCatalog)),
          actionButton("Import from URL", () => openOnce(importFromUrl)),
        ],
        actionButton("Upload image", () => openOnce(uploadImage), "primary"),
      ),
      listing.render(images, "No images yet. Upload a cloud image or an ISO."),
    ],
  };
};
