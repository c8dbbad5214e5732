// Images of all nodes. A node fetches a missing image, or uses it in place in a shared pool.

import { call, get, path, post, upload } from "../parts/api.js";
import { clusterHeading } from "../parts/cluster.js";
import { h, update } from "../parts/dom.js";
import { bytes, day, ORDER } from "../parts/format.js";
import { ask, confirm, field, nameField, prepare, select } from "../parts/forms.js";
import { create } from "../parts/machine-forms.js";
import { listColumn, Listing } from "../parts/table.js";
import { action, note, share } from "../parts/widgets.js";

const KINDS = { disk: "Disk", iso: "ISO", boot: "Kernel or initrd" };

const described = () => [
  nameField("", false),
  select("Kind", "kind", [["", "Detect automatically"], ...Object.entries(KINDS)]),
  field("SHA-256", "sha256", { placeholder: "Optional", hint: "The file is rejected if its checksum differs" }),
];

function send() {
  const bar = h("div", {});
  const fields = [field("File", "file", { type: "file", required: true }), described(), bar];
  ask("Upload image", "Upload", fields, ({ file, ...wanted }, signal) => {
    const query = new URLSearchParams({ ...wanted, file: file.name, size: file.size });
    const show = ({ loaded }) => update(bar, share(loaded, file.size, "sent", bytes));
    return upload(`/images/upload?${query}`, file, show, signal).finally(() => update(bar, []));
  });
}

function download() {
  const url = field("URL", "url", { type: "url", required: true, hint: "Downloaded by the node, not by your browser" });
  ask("Import image", "Import", [url, described()], (wanted) => post("/images", wanted));
}

const remove = (image) =>
  confirm(`Delete ${image.reference}`, "Delete", "The image will be removed from all nodes.", () =>
    call("DELETE", path`/cluster/images/${image.id}`),
  );

const COLUMNS = [
  {
    title: "Name",
    long: true,
    value: (image) => image.reference,
    cell: (image) => [image.reference, note(image.source !== image.name && image.source)],
  },
  { title: "Kind", minor: true, value: (image) => image.kind },
  { title: "Size", value: (image) => image.file_bytes, cell: (image) => bytes(image.file_bytes) },
  listColumn("Nodes", (image) => image.nodes.toSorted(ORDER.compare)),
  listColumn("Pools", (image) => [...new Set(image.copies.map(({ pool }) => pool))]),
  listColumn("Used by", (image) => image.uses),
  { title: "Source", unlisted: true, value: (image) => image.source },
  { title: "Added", minor: true, value: (image) => image.created_at, cell: (image) => day(image.created_at) },
  {
    end: true,
    cell: (image) => [
      image.kind !== "boot" && action("Create VM", () => prepare(() => create(image))),
      action("Delete", () => remove(image)),
    ],
  },
];

export default () => {
  const listing = new Listing("images", COLUMNS, "Name");
  return {
    title: "Images",
    load: () => get("/cluster/images"),
    render: ({ images }) => [
      clusterHeading("Images", action("Import from URL", download), action("Upload image", send, "primary")),
      listing.render(images, "No images yet. Upload a cloud image or an ISO."),
    ],
  };
};
