// Tables. A column is `{title, value(item), cell(item)}`: the value is searched, sorted and
// exported, and shown if there is no cell. `minor` columns are hidden on phones, `long` ones hold
// sentences, `wraps` ones hold lists, and `unlisted` ones are only searched and exported. `end` and
// `tight` columns hold buttons and checkboxes, which are hidden from the viewer role.

import { h, redraw } from "./dom.js";
import { csv, ORDER } from "./format.js";
import { button, empty, list, note, row, search } from "./widgets.js";

const PAGE_ROWS = 50;
const compare = (a, b) => (typeof a === "number" ? a - b : ORDER.compare(a ?? "", b ?? ""));

const columnClasses = (column) => ["minor", "long", "wraps", "end", "tight"].filter((name) => column[name]).join(" ");
const plainHead = (column) =>
  h("th", { class: columnClasses(column) }, column.head?.() ?? column.title ?? h("span", { class: "unseen" }, "Actions"));

/** Define a minor column that lists the names returned by `of(item)`. */
export const listColumn = (title, of) => ({
  title,
  minor: true,
  wraps: true,
  value: (item) => of(item).join(", "),
  cell: (item) => list(of(item)),
});

export function table(columns, items, emptyText, head = plainHead) {
  if (!items.length) return empty(emptyText);
  const line = (item) =>
    h(
      "tr",
      { key: item.id ?? item.seq ?? item.name },
      columns.map((column) => h("td", { class: columnClasses(column) }, (column.cell ?? column.value)(item))),
    );
  const heads = h("thead", {}, h("tr", {}, columns.map(head)));
  const whole = h("table", {}, heads, h("tbody", {}, items.map(line)));
  // Focusable, so that keys can scroll it sideways.
  return h("div", { class: "table", key: "table", tabindex: 0 }, whole);
}

export function exportButton(name, columns, items) {
  return button("Export CSV", () => {
    const plain = columns.filter((column) => column.value);
    const lines = items.map((item) => plain.map((column) => column.value(item)));
    // Without the byte order mark spreadsheets guess the encoding.
    const text = `\ufeff${csv([plain.map((column) => column.title), ...lines])}`;
    const href = URL.createObjectURL(new Blob([text], { type: "text/csv" }));
    h("a", { href, download: `${name}.csv` }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60000);
  });
}

/** A table with search, sorting and pagination. Only the current page is rendered. */
export class Listing {
  words = [];
  page = 0;
  direction = 1;

  constructor(name, columns, sorted) {
    Object.assign(this, { name, columns, sorted: sorted && columns.find((one) => one.title === sorted) });
  }

  /** Return the items that match the search, sorted. */
  found(items) {
    const found = items.filter((item) => {
      const values = this.columns.map((column) => column.value?.(item));
      const text = values.filter((value) => typeof value === "string").join(" ").toLowerCase();
      return this.words.every((word) => text.includes(word));
    });
    const by = this.sorted?.value;
    return by ? found.sort((a, b) => this.direction * compare(by(a), by(b))) : found;
  }

  render(items, emptyText, tools) {
    const found = this.found(items);
    const last = Math.max(0, Math.ceil(found.length / PAGE_ROWS) - 1);
    const page = Math.min(this.page, last);
    const shown = found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
    const find = (text) => this.#change({ words: text.toLowerCase().split(/\s+/) });
    return [
      row(search(find), tools, found.length > 0 && exportButton(this.name, this.columns, found)),
      table(this.columns.filter((one) => !one.unlisted), shown, items.length ? "No matches." : emptyText, this.#head),
      last > 0 &&
        row(
          note(`${page * PAGE_ROWS + 1}–${page * PAGE_ROWS + shown.length} of ${found.length}`),
          button("Previous", () => this.#change({ page: page - 1 }), { disabled: page === 0 }),
          button("Next", () => this.#change({ page: page + 1 }), { disabled: page === last }),
        ),
    ];
  }

  #head = (column) => {
    if (!column.value) return plainHead(column);
    const direction = column === this.sorted ? this.direction : 0;
    const sort = () => this.#change({ sorted: column, direction: -direction || 1 });
    const order = ["descending", null, "ascending"][direction + 1];
    return h("th", { class: columnClasses(column), "aria-sort": order }, button(column.title, sort, { class: "plain" }));
  };

  #change(changes) {
    Object.assign(this, { page: 0 }, changes);
    redraw();
  }
}
