// The requests that read the files of a backup, a snapshot or a site's copy, and a guest's file names.

import { download, post, user } from "./api.js";

const POLL_SECONDS = 2;
// Below the page's timeout for a request.
const RESTART_SECONDS = 20;
const PAGE_ENTRIES = 100;

const withoutNulls = (fields) => Object.fromEntries(Object.entries(fields).filter(([, value]) => value != null && value !== ""));
const apiPath = (names) => `/${names.join("/")}`;
const hexBytes = (text) => encodeURIComponent(text.toWellFormed()).replace(/%(..)/g, (_, byte) => `\\x${byte.toLowerCase()}`);

/** Return a guest's text without the invisible characters that could make it pass for another. */
export const visible = (text) => text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\ufeff]/gu, hexBytes);

/** Return a name of the API as the command line shows it. In the API, `%XX` is one byte. */
export const shownName = (name) => visible(name.replace(/%([0-9a-f]{2})/gi, (_, byte) => (byte === "25" ? "%" : `\\x${byte.toLowerCase()}`)));

/** Return the API's names in a typed path, which starts at the volume's root. */
export function typedNames(text, isOfWindows) {
  const names = isOfWindows ? text.replace(/^[a-z]:/i, "").split(/[/\\]/) : text.split("/");
  const step = (above, name) => (name === ".." ? above.slice(0, -1) : [...above, name.replaceAll("%", "%25")]);
  return names.filter((name) => name && name !== ".").reduce(step, []);
}

export class SavedDisks {
  #wait = 0;

  /** `origin` has the request fields that name the disks. */
  constructor(origin) {
    this.origin = withoutNulls(origin);
  }

  /** Start the reader if none runs, and return its state and the volumes. */
  async volumes() {
    const listing = await post("/saved-files/volumes", { ...this.origin, wait: this.#wait });
    this.#wait = listing.state === "ready" ? 0 : POLL_SECONDS;
    // A round that arrives meanwhile must not become "the latest".
    this.origin = withoutNulls(listing.disks);
    return listing;
  }

  page(volume, names, cursor) {
    return post("/saved-files/folder", { ...this.origin, volume, path: apiPath(names), cursor, limit: PAGE_ENTRIES, wait: RESTART_SECONDS });
  }

  /** Return the entry at `names`, if its folder lists it. A cursor is the name after which a page begins, so no earlier page is read. */
  async entry(volume, names) {
    const name = names.at(-1);
    for (let cursor = name.replace(/(%[0-9a-f]{2}|.)$/isu, "").replace(/^\.\.?$/, "") || null; ; ) {
      const { entries, next_cursor } = await this.page(volume, names.slice(0, -1), cursor);
      const found = entries.find((one) => one.name === name);
      if (found || !(cursor = next_cursor)) return found;
    }
  }

  /** Have the browser save an entry. It shows no reason for a refusal, so the reader should be ready. */
  download(volume, names, format) {
    const query = new URLSearchParams(withoutNulls({ ...this.origin, volume, path: apiPath(names), format, project: user.project }));
    download(`/saved-files/download?${query}`, "");
  }
}
