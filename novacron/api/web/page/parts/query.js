// The text in a list's search: words, and exact filters such as `tag:prod`, `node:a,b` or `-state:running`.
//
// A filter is `{key, title, of(item)}`, where `of` returns a text or a list of texts. Optional are
// `alias`, a second key; `all`, the name of the choice that filters nothing; `text(value)`, the name of
// a value; `choices()`, which returns `[value, text]` pairs to offer instead of the items' values; and
// `hiddenIfAlike`, for a control that is of no use while there is only one value.

/** Write one filter as it is typed. */
export const term = (key, value) => (/[\s,]/.test(value) ? `${key}:"${value}"` : `${key}:${value}`);

export const valuesOf = (filter, item) => {
  const found = filter.of(item);
  return Array.isArray(found) ? found.filter(Boolean) : found ? [found] : [];
};

const VALUE = String.raw`(?:"[^"]*"?|[^\s,"]+)`;

export class Query {
  /** `{typed, word}` or `{typed, filter, values, isNegated}`, in the order of the text. */
  #parts = [];

  constructor(text, filters) {
    this.text = text;
    const byKey = new Map(filters.flatMap((one) => [one.key, one.alias].filter(Boolean).map((key) => [key, one])));
    // Only known keys begin a filter, since addresses have colons too.
    const keys = [...byKey.keys()].join("|") || "(?!)";
    // In `tag:prod, node:a` the node is no second tag: the list would have the VMs of all nodes.
    const value = `(?!-?(?:${keys})[:=])${VALUE}`;
    const pattern = new RegExp(String.raw`(-?)(${keys})[:=]\s*(${value}(?:\s*,\s*${value})*)?(?:\s*,)?|\S+`, "gi");
    for (const [typed, minus, key, listed = ""] of text.matchAll(pattern)) {
      const values = [...listed.matchAll(new RegExp(VALUE, "g"))].map(([value]) => value.replaceAll('"', "").toLowerCase());
      this.#parts.push(key ? { typed, filter: byKey.get(key.toLowerCase()), values, isNegated: Boolean(minus) } : { typed, word: typed.toLowerCase() });
    }
    // A filter whose value is yet to be typed hides nothing.
    this.terms = this.#parts.filter((part) => part.values?.length);
    this.words = this.#parts.filter((part) => part.word).map((part) => part.word);
    this.isEmpty = !this.terms.length && !this.words.length;
  }

  termsOf = (key) => this.terms.filter(({ filter }) => filter.key === key);

  /** Return whether `item` passes all filters, or the given `terms`. */
  passes = (item, terms = this.terms) =>
    terms.every(({ filter, values, isNegated }) => valuesOf(filter, item).some((value) => values.includes(value.toLowerCase())) !== isNegated);

  /** Return the text with the filter `key` set to `value`, or without that filter. */
  with(key, value) {
    const others = this.#parts.filter((part) => part.filter?.key !== key && part.values?.length !== 0);
    return [...others.map((part) => part.typed), ...(value ? [term(key, value)] : [])].join(" ");
  }
}
