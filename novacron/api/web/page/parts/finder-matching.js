// Ranks things by how well they match what was typed into the page's search.
//
// A thing has a `name`, and optionally an `id`, `tags`, `addresses`, `macs` and further `words`.

const [EXACT_NAME, EXACT, NAME_START, START, IN_NAME, INSIDE] = [0, 1, 2, 3, 4, 5];

/** A short name such as "db" would otherwise match the IDs and MAC addresses of other VMs. */
const MIN_ID_LENGTH = 4;
const MIN_MAC_DIGITS = 4;

const lowered = (texts = []) => texts.filter(Boolean).map((text) => text.toLowerCase());
const macDigits = (text) => text.replace(/[:.-]/g, "");

/** Return an address as nodes list it, also if it was copied with a scheme, a port, a prefix length or leading zeros in IPv6. */
export function bareAddress(text) {
  const address = text.replace(/^\w+:\/\//, "").replace(/[/%].*/, "");
  const host = /^\[(.*?)\]/.exec(address)?.[1] ?? address.replace(/^([^:]*\.[^:]*):\d*$/, "$1");
  return (host.includes(":") && URL.parse(`http://[${host}]`)?.hostname.slice(1, -1)) || host;
}

/** Prepare `thing` once, so that each key only compares texts. */
export const indexed = (thing) => ({
  ...thing,
  terms: {
    name: thing.name.toLowerCase(),
    tags: lowered(thing.tags),
    addresses: lowered(thing.addresses).map(bareAddress),
    macs: lowered(thing.macs).map(macDigits),
    words: lowered(thing.words),
  },
});

function parseWord(text) {
  const digits = macDigits(text);
  return {
    text,
    tag: /^tag[:=](.*)/.exec(text)?.[1],
    address: /[.:]/.test(text) && bareAddress(text),
    mac: digits.length >= MIN_MAC_DIGITS && /^[0-9a-f]+$/.test(digits) && !/^[\d.]*\.\d{0,3}$/.test(text) && digits,
  };
}

function rankIn(text, wanted, ranks = [EXACT, START, INSIDE]) {
  const at = text.indexOf(wanted);
  return at < 0 ? Infinity : ranks[at > 0 ? 2 : text === wanted ? 0 : 1];
}

/** Return the best `rank` of a word in a thing, and the `reason` for it unless that is the name. */
function matchWord({ terms, id, tags, addresses, macs }, word) {
  if (word.tag !== undefined) {
    if (!terms.tags.includes(word.tag)) return { rank: Infinity };
    return { rank: terms.name === word.tag ? EXACT_NAME : EXACT, reason: `tag ${word.tag}` };
  }
  const best = { rank: rankIn(terms.name, word.text, [EXACT_NAME, NAME_START, IN_NAME]) };
  const consider = (rank, reason) => rank < best.rank && Object.assign(best, { rank, reason });
  terms.tags.forEach((tag, n) => consider(rankIn(tag, word.text), `tag ${tags[n]}`));
  if (word.text.length >= MIN_ID_LENGTH && id?.startsWith(word.text)) consider(rankIn(id, word.text), `ID ${id}`);
  if (word.address) terms.addresses.forEach((address, n) => consider(rankIn(address, word.address), addresses[n]));
  if (word.mac) terms.macs.forEach((mac, n) => consider(rankIn(mac, word.mac), `MAC ${macs[n]}`));
  for (const text of terms.words) consider(rankIn(text, word.text, [START, START, INSIDE]));
  return best;
}

/** Return `{thing, rank, reasons, isExact}` for the indexed `things` that match all words of `text`. The best come first, else in their order. */
export function matches(things, text) {
  const words = text.toLowerCase().replace(/(tag[:=])\s+/g, "$1").split(/\s+/).filter(Boolean).map(parseWord);
  if (!words.length) return [];
  const found = [];
  for (const thing of things) {
    const each = words.map((word) => matchWord(thing, word));
    const rank = Math.max(...each.map((one) => one.rank));
    if (rank < Infinity) found.push({ thing, rank, reasons: each.map((one) => one.reason).filter(Boolean), isExact: rank <= EXACT });
  }
  return found.sort((a, b) => a.rank - b.rank);
}
