// The volumes and folders of a backup, a snapshot or a site's copy. All names come from a guest.

import { user } from "../parts/api.js";
import { h, redraw, refresh } from "../parts/dom.js";
import { bytes, dateTime } from "../parts/format.js";
import { shortName } from "../parts/projects.js";
import { SavedDisks, shownName, typedNames, visible } from "../parts/saved-disks.js";
import { table } from "../parts/table.js";
import { button, empty, errorBanner, heading, link, note, row } from "../parts/widgets.js";

const POLL_INTERVAL_MS = 500;

/** By section: how many parts of the URL name the disks, as which request fields, and where they are listed. The volume and the path follow. */
const ORIGINS = {
  "backup-files": {
    parts: 2,
    fields: (target, source) => ({ target, source }),
    home: (target) => link(`Backups in ${target}`, "backups", target),
    title: (vm, target, id) => `Files in backup ${id.slice(0, 8)} of ${vm}`,
  },
  "snapshot-files": {
    parts: 2,
    fields: (vm, snapshot) => ({ vm, snapshot }),
    home: (vm) => link("Snapshots", "machines", vm, "snapshots"),
    title: (vm, id, snapshot) => `Files in snapshot ${snapshot} of ${vm}`,
  },
  "copy-files": {
    parts: 3,
    fields: (site, site_copy, at) => ({ site, site_copy, at: at === "latest" ? null : Number(at) }),
    home: (site, id) => link("Rounds", "sites", site, "held", id),
    title: (vm) => `Files in the copy of ${vm}`,
  },
};

// In an element, a name is not searched for commands, and its direction does not affect its neighbours.
const guestText = (text) => h("bdi", {}, text);
const isOfWindows = (volume) => /ntfs|fat/i.test(volume?.file_system ?? "");

class FilesView {
  title = "Files";
  /** For each page up to the one that is wanted, its cursor and how many entries precede it. */
  #cursors = [{ cursor: null, first: 0 }];
  #shown = {};
  #isStale = true;
  /** The download that waits for the reader. */
  #wanted = null;
  #status = "";

  constructor(section, parts) {
    this.kind = ORIGINS[section];
    this.origin = parts.slice(0, this.kind.parts);
    [this.volume, ...this.names] = parts.slice(this.kind.parts).filter(Boolean);
    this.disks = new SavedDisks(this.kind.fields(...this.origin));
    this.base = [section, ...this.origin];
  }

  get every() {
    return this.#isStale ? POLL_INTERVAL_MS : undefined;
  }

  /** Saved disks do not change, and each request is audited and keeps the reader running. So nothing is polled once it is shown. */
  async load() {
    if (!this.#isStale) return this.#shown;
    this.#isStale = false;
    const cursors = this.#cursors;
    let { listing, page } = this.#shown;
    try {
      listing = await this.disks.volumes();
      this.title = this.kind.title(shortName(listing.vm_name), ...this.origin);
      if (listing.state !== "ready") this.#isStale = true;
      else if (this.#wanted) this.#startDownload();
      else if (this.volume) page = { ...(await this.#loadPage(cursors.at(-1).cursor)), cursors };
      this.#shown = { listing, page };
    } catch (error) {
      // Repeating it unasked would boot a failing reader again and again.
      this.#shown = { listing, page, error };
      [this.#wanted, this.#status] = [null, ""];
    }
    return this.#shown;
  }

  /** The path of a file gives a page with only that file. */
  async #loadPage(cursor) {
    try {
      return await this.disks.page(this.volume, this.names, cursor);
    } catch (error) {
      const entry = error.code === "vm.invalid" && this.names.length > 0 && (await this.disks.entry(this.volume, this.names));
      if (!entry) throw error;
      return { entries: [entry], total: 1, next_cursor: null, isFile: true };
    }
  }

  #reload(cursors = this.#cursors) {
    [this.#cursors, this.#isStale] = [cursors, true];
    refresh();
  }

  #download(names, format) {
    this.#wanted = [...(this.#wanted ?? []), [names, format]];
    this.#status = "Preparing the download…";
    redraw();
    this.#reload();
  }

  #startDownload() {
    for (const [names, format] of this.#wanted) this.disks.download(this.volume, names, format);
    this.#wanted = null;
    this.#status = "Your browser shows the download, and whether it completes.";
  }

  #breadcrumbs() {
    const places = this.volume ? [this.volume, ...this.names] : [];
    const crumb = (name, at) => link(guestText(at ? shownName(name) : visible(name)), ...this.base, ...places.slice(0, at + 1));
    const links = [this.kind.home(...this.origin), link("Volumes", ...this.base), ...places.map(crumb)];
    links.at(-1).setAttribute("aria-current", "page");
    return h("nav", { "aria-label": "Path" }, h("ol", { class: "breadcrumbs" }, links.map((one) => h("li", {}, one))));
  }

  #volumeTable({ volumes }) {
    const name = (one) => (one.problem ? guestText(visible(one.name)) : link(guestText(visible(one.name)), ...this.base, one.name));
    const columns = [
      { title: "Volume", long: true, cell: (one) => [name(one), one.problem && h("small", {}, "Cannot be read: ", guestText(visible(one.problem)))] },
      { title: "File system", cell: (one) => guestText(visible(one.file_system) || "–") },
      { title: "Label", minor: true, cell: (one) => guestText(visible(one.label) || "–") },
      { title: "Size", cell: (one) => bytes(one.size_bytes) },
    ];
    return table(columns, volumes, "The disks have no volumes.");
  }

  #entryName({ name, kind, link_target, problem }) {
    const text = guestText(shownName(name));
    if (kind === "folder") return [link(text, ...this.base, this.volume, ...this.names, name), "/"];
    if (problem) return [text, h("small", {}, "Cannot be read: ", guestText(visible(problem)))];
    return [text, kind === "link" && h("small", {}, "Link to ", guestText(shownName(link_target ?? ""))), note(kind === "other" && "Device, pipe or socket")];
  }

  #downloadButton({ name, kind }, folder) {
    const [text, format] = kind === "file" ? ["Download", "file"] : ["Download as zip", "zip"];
    const label = `${text}: ${shownName(name)}`;
    return (kind === "file" || kind === "folder") && button(text, () => this.#download([...folder, name], format), { "aria-label": label });
  }

  #folder({ entries, total, next_cursor, cursors, isFile }) {
    const { first } = cursors.at(-1);
    const columns = [
      { title: "Name", long: true, cell: (one) => this.#entryName(one) },
      { title: "Size", cell: (one) => one.kind === "file" && bytes(one.size_bytes) },
      { title: "Modified", minor: true, cell: (one) => dateTime(one.modified_at) },
      { end: true, cell: (one) => this.#downloadButton(one, isFile ? this.names.slice(0, -1) : this.names) },
    ];
    // A disabled button would drop the keyboard's focus.
    const turner = (text, to) => (to ? button(text, () => this.#reload(to)) : button(text, null, { "aria-disabled": "true" }));
    const [previous, next] = [cursors.length > 1 && cursors.slice(0, -1), next_cursor != null && [...cursors, { cursor: next_cursor, first: first + entries.length }]];
    const pager = (previous || next) && Object.assign(row(note(`${first + 1}–${first + entries.length} of ${total}`), turner("Previous", previous), turner("Next", next)), { key: "pager" });
    return [pager, table(columns, entries, "This folder is empty.")];
  }

  /** Nobody pages through 100,000 entries to a name that they know. */
  #pathForm({ volumes }) {
    const go = (event) => {
      event.preventDefault();
      const names = typedNames(event.target.elements.path.value, isOfWindows(volumes.find((one) => one.name === this.volume)));
      location.hash = link("", ...this.base, this.volume, ...names).hash;
    };
    const input = h("input", { name: "path", "aria-label": "Path in this volume", placeholder: "Path of a folder or file", required: true, spellcheck: "false" });
    return h("form", { class: "row", onsubmit: go }, input, h("button", {}, "Go"));
  }

  render({ listing, page, error }) {
    const isStarting = !error && listing.state !== "ready";
    const archives = page && !page.isFile && ["zip", "tar"].map((format) => button(`Download folder as ${format}`, () => this.#download(this.names, format)));
    const waiting = `Starting a hidden VM that reads the disks: ${listing?.step}…`;
    return [
      heading([this.title, note(listing && dateTime(listing.created_at))], archives),
      this.#breadcrumbs(),
      this.volume && listing && this.#pathForm(listing),
      error && [errorBanner(error), row(button("Try again", () => this.#reload()))],
      h("div", { key: "status", role: "status", class: "status" }, isStarting ? [waiting, h("progress", { "aria-label": "Starting" })] : this.#status),
      page ? this.#folder(page) : !this.volume && listing?.state === "ready" && this.#volumeTable(listing),
    ];
  }
}

const notice = (...text) => ({ title: "Files", load: async () => true, render: () => [heading("Files"), empty(...text)] });

export default (...parts) => {
  const section = location.hash.split("/")[1];
  if (user.role === "viewer") return notice("This view requires the operator role.");
  if (!(parts.length >= ORIGINS[section]?.parts)) return notice("Choose Browse files on a backup, a snapshot or a site's copy. See ", link("Backups", "backups"), ".");
  return new FilesView(section, parts);
};
