// Tables. A column is `{title, value(item), cell(item)}`: the value is searched, sorted and
// exported, and shown if there is no cell. `minor` columns are small on phones, `long` ones hold
// sentences, `wraps` ones hold lists, `figures` never wrap, `descending` ones sort the largest first,
// and `unlisted` ones are shown only if the user chooses them. `end` and `tight` columns hold buttons
// and checkboxes, which are hidden from the viewer role.

import { addressWith, parameter, setParameters } from "./address.js";
import { h, redraw } from "./dom.js";
import { csv, MAX_NAMED, ORDER } from "./format.js";
import { withCommands } from "./manual.js";
import { Query } from "./query.js";
import { choicesAmong, columnChooser, densityButton, filterControl, isDense } from "./table-controls.js";
import { button, empty, list, note, row, search } from "./widgets.js";

const PAGE_ROWS = 50;

/** Compare two values of a column. A missing one is the smallest. */
function compare(a, b) {
  if (a == null || b == null) return (a != null) - (b != null);
  return typeof a === "number" ? a - b : ORDER.compare(a, b);
}

/** Return a title as the page's address has it. */
const slug = (title) => title.toLowerCase().replace(/[^a-z0-9]+/g, "-");
const firstDirection = (column) => (column.descending ? -1 : 1);
const orderName = (column, direction) => `${direction < 0 ? "-" : ""}${slug(column.title)}`;

const columnClasses = (column) => ["minor", "long", "wraps", "figures", "end", "tight"].filter((name) => column[name]).join(" ");
const plainHead = (column) =>
  h("th", { class: columnClasses(column) }, column.head?.() ?? column.title ?? h("span", { class: "unseen" }, "Actions"));

/** Define a minor column that lists the names returned by `of(item)`. */
export const listColumn = (title, of) => ({
  title,
  minor: true,
  wraps: true,
  value: (item) => of(item).join(", "),
  cell(item) {
    const names = of(item);
    return [list(names.slice(0, MAX_NAMED)), names.length > MAX_NAMED && ` and ${names.length - MAX_NAMED} more`];
  },
});

function dataCell(column, classes, item) {
  const cell = h("td", { class: classes, "data-title": column.title }, withCommands((column.cell ?? column.value)(item)));
  // One long name must not squeeze the other columns of every row.
  if (!column.end && !column.wraps && /\S{28}/.test(cell.firstChild?.textContent ?? "")) cell.classList.add("breaks");
  return cell;
}

export function table(columns, items, emptyText, head = plainHead, key = "table") {
  if (!items.length) return empty(emptyText);
  const classes = columns.map((column) => columnClasses(column) || null);
  const line = (item) =>
    h(
      "tr",
      { key: item.id ?? item.seq ?? item.name },
      columns.map((column, n) => dataCell(column, classes[n], item)),
    );
  const heads = h("thead", {}, h("tr", {}, columns.map(head)));
  const whole = h("table", {}, heads, h("tbody", {}, items.map(line)));
  return h("div", { class: "table", key }, whole);
}

/** Return the items on page `wanted`, and the buttons that call `turn` with another. Both are as in the address: "" or from 2. */
function paginate(items, wanted, turn) {
  const last = Math.max(0, Math.ceil(items.length / PAGE_ROWS) - 1);
  const page = Math.min(Math.max(0, (parseInt(wanted) || 1) - 1), last);
  const shown = items.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
  // A disabled button would drop the keyboard's focus.
  const turner = (text, to) => (to < 0 || to > last ? button(text, null, { "aria-disabled": "true" }) : button(text, () => turn(to ? to + 1 : "")));
  const position = note(`${page * PAGE_ROWS + 1}–${page * PAGE_ROWS + shown.length} of ${items.length}`);
  return [shown, last > 0 && row(position, turner("Previous", page - 1), turner("Next", page + 1))];
}

/** A table that can have thousands of rows, beside others in a view. `name` tells it from those. */
export function pagedTable(name, columns, items, emptyText) {
  const key = `${slug(name)}-page`;
  const [shown, pager] = paginate(items, parameter(key), (page) => {
    setParameters({ [key]: page });
    redraw();
  });
  return [table(columns, shown, emptyText), pager];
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

/**
 * A table with search, exact filters, sorting, a choice of columns and pagination. Only the current page is rendered.
 * The page's address holds all those choices. query.js describes `filters`; a second list in a view needs a `prefix`.
 */
export class Listing {
  #query = null;
  #sorting = {};
  #matching = {};
  #choices = {};
  #texts = new WeakMap();
  /** The addresses of the filter links of one render, in which many rows have the same. */
  #links = new Map();
  #showsChooser = false;

  constructor(name, columns, sorted, { filters = [], prefix } = {}) {
    Object.assign(this, { name, columns, filters, prefix });
    const column = sorted && columns.find((one) => one.title === sorted);
    this.usualOrder = column ? orderName(column, firstDirection(column)) : "";
    // The first one names the row.
    this.optional = columns.filter((one) => one.title).slice(1);
  }

  #parameterName = (name) => (this.prefix ? `${this.prefix}-${name}` : name);
  #read = (name) => parameter(this.#parameterName(name));
  #parameters = (changes) => Object.fromEntries(Object.entries({ page: "", ...changes }).map(([name, value]) => [this.#parameterName(name), value]));

  #change(changes) {
    setParameters(this.#parameters(changes));
    redraw();
  }

  get query() {
    const text = this.#read("q");
    if (this.#query?.text !== text) this.#query = new Query(text, this.filters);
    return this.#query;
  }

  /** Return whether the filter `key` lets `item` through, which need not be one of the rows. */
  admits = (key, item) => this.query.passes(item, this.query.termsOf(key));

  /** Render a link that narrows this list to one value of the filter `key`. */
  filterLink = (key, value, text = value) => {
    const name = `${key} ${value}`;
    if (!this.#links.has(name)) this.#links.set(name, addressWith(this.#parameters({ q: this.query.with(key, value) })));
    return h("a", { href: this.#links.get(name) }, text);
  };

  /** Return the items that pass the filters and match the search, sorted. */
  found(items) {
    const { query } = this;
    const sorted = this.#sort(items);
    if (query.isEmpty) return sorted;
    if (this.#matching.sorted !== sorted || this.#matching.query !== query) {
      const result = sorted.filter((item) => query.passes(item) && query.words.every((word) => this.#text(item).includes(word)));
      this.#matching = { sorted, query, result };
    }
    return this.#matching.result;
  }

  #order() {
    for (const name of [this.#read("sort"), this.usualOrder]) {
      const column = this.columns.find((one) => one.value && slug(one.title) === name.replace(/^-/, ""));
      if (column) return { column, direction: name.startsWith("-") ? -1 : 1 };
    }
    return {};
  }

  /** Sort `items`, unless that was the last thing done: each key typed into the search renders again. */
  #sort(items) {
    const { column, direction } = this.#order();
    const last = this.#sorting;
    if (!column) return items;
    if (last.items !== items || last.column !== column || last.direction !== direction) {
      const keyed = items.map((item) => [column.value(item), item]).sort((a, b) => direction * compare(a[0], b[0]));
      this.#sorting = { items, column, direction, result: keyed.map((pair) => pair[1]) };
    }
    return this.#sorting.result;
  }

  #text(item) {
    if (!this.#texts.has(item)) {
      const values = this.columns.map((column) => column.value?.(item));
      this.#texts.set(item, values.filter((value) => typeof value === "string").join(" ").toLowerCase());
    }
    return this.#texts.get(item);
  }

  #shownColumns() {
    const chosen = this.#read("columns");
    const isChosen = (column) => (chosen ? chosen.split(",").includes(slug(column.title)) : !column.unlisted);
    return this.columns.filter((column) => !this.optional.includes(column) || isChosen(column));
  }

  #chooseColumns = (columns) => {
    const isUsual = this.optional.every((one) => columns.includes(one) === !one.unlisted);
    this.#change({ page: this.#read("page"), columns: isUsual ? "" : columns.map((one) => slug(one.title)).join() || "none" });
  };

  #filterControls(items) {
    if (this.#choices.items !== items) this.#choices = { items, among: this.filters.map((one) => !one.choices && choicesAmong(one, items)) };
    const choose = (filter) => (value) => this.#change({ q: this.query.with(filter.key, value) });
    return this.filters.map((one, n) => filterControl(one, one.choices?.() ?? this.#choices.among[n], this.query, choose(one)));
  }

  #tableTools(found) {
    const toggle = () => {
      this.#showsChooser = !this.#showsChooser;
      redraw();
    };
    return [button("Columns", toggle, { "aria-expanded": String(this.#showsChooser) }), densityButton(), exportButton(this.name, this.columns, found)];
  }

  #noMatches() {
    const keys = this.filters.map(({ key }) => `${key}:`).join(", ");
    const mayBeMistyped = keys && this.query.words.some((word) => /^-?[a-z]+:/.test(word));
    const showAll = h("a", { href: addressWith(this.#parameters({ q: "" })) }, "Show all");
    return ["No matches. ", mayBeMistyped && `The filters of this list are ${keys} each followed by a value. `, showAll];
  }

  /** `tools` stand beside the search, and `actions` in a line of their own. `instead` replaces the rows while they are unknown. */
  render(items, emptyText, tools, actions, instead) {
    const { query } = this;
    this.#links.clear();
    const found = instead ? [] : this.found(items);
    const columns = this.#shownColumns();
    const [shown, pager] = paginate(found, this.#read("page"), (page) => this.#change({ page }));
    const matches = h("small", { role: "status" }, !query.isEmpty && !instead && items.length > 0 && `${found.length} of ${items.length}`);
    const example = this.filters.length > 0 && `Search, or ${this.filters[0].key}:…`;
    return [
      h(
        "div",
        { class: `row list-tools${isDense() ? " dense" : ""}`, key: "list-tools" },
        search((q) => this.#change({ q }), query.text, example),
        this.#filterControls(items),
        matches,
        tools,
        found.length > 0 && this.#tableTools(found),
      ),
      this.#showsChooser && found.length > 0 && columnChooser(this.optional, columns, this.#chooseColumns),
      actions,
      // Other columns, or another density, need another fit.
      instead || table(columns, shown, items.length ? this.#noMatches() : emptyText, this.#head, `table ${isDense()} ${this.#read("columns")}`),
      pager,
    ];
  }

  #head = (column) => {
    if (!column.value) return plainHead(column);
    const order = this.#order();
    const direction = column === order.column ? order.direction : 0;
    const next = orderName(column, -direction || firstDirection(column));
    const sort = () => this.#change({ sort: next === this.usualOrder ? "" : next });
    return h("th", { class: columnClasses(column), "aria-sort": ["descending", null, "ascending"][direction + 1] }, button(column.title, sort, { class: "plain" }));
  };
}
