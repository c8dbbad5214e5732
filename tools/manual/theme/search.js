// Searches the sections of the manual. MkDocs' own search splits `--dry-run` and `api.port`, and
// takes the colon of a pasted message for an operator; this one matches the text as it is typed.

const MAX_RESULTS = 30;
const MAX_WORDS = 40;
const EXCERPT_CHARS = 240;

const plain = (text) => text.toLowerCase().replace(/\s+/g, " ");
const count = (text, word) => text.split(word).length - 1;
/** Cut a common ending, so that "migrating" finds "migration". */
const stem = (word) => word.replace(/^([a-z]{4,}?)(ing|ions?|e[ds]?|s)$/, "$1");
const pageOf = ({ location }) => location.split("#")[0];

function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
}

/** Return the longest run of `typed` words that stands in `text`, as a list. */
function longestRun(text, typed) {
  let best = [];
  for (let start = 0; start < typed.length; start++) {
    for (let end = start + best.length + 1; end <= typed.length; end++) {
      if (!text.includes(typed.slice(start, end).join(" "))) break;
      best = typed.slice(start, end);
    }
  }
  return best;
}

function rate(section, pageTitle, typed) {
  const [title, text] = [plain(`${pageTitle} ${section.title}`), plain(section.text)];
  const words = [...new Set(typed.map(stem))];
  const found = words.filter((word) => title.includes(word) || text.includes(word));
  const run = longestRun(`${title} ${text}`, typed);
  // A message holds names and numbers that the manual lacks, so three words in a row suffice.
  if (found.length < words.length && run.length < 3) return null;
  const density = (word) => count(text, word) / (count(text, word) + 1 + text.length / 1000);
  const weight = found.reduce((sum, word) => sum + 2 * title.includes(word) + density(word), 0) / words.length;
  const forOperators = /^(guide|runbook)\//.test(section.location);
  const isHeading = plain(section.title).includes(typed.join(" "));
  const score = Math.max(run.length, 1) + weight + forOperators + isHeading;
  return { section, pageTitle, score, marked: run.join(" ") || found[0] };
}

function excerpt({ section, marked }) {
  const text = section.text.replace(/\s+/g, " ");
  const at = text.toLowerCase().indexOf(marked);
  if (at < 0) return [text.slice(0, EXCERPT_CHARS)];
  const [start, end] = [Math.max(0, at - EXCERPT_CHARS / 4), at + marked.length];
  const after = text.slice(end, end + EXCERPT_CHARS);
  const more = end + EXCERPT_CHARS < text.length ? "…" : "";
  return [start ? "…" : "", text.slice(start, at), element("mark", {}, text.slice(at, end)), after, more];
}

function result(hit) {
  const { section, pageTitle } = hit;
  const title = section.title === pageTitle ? pageTitle : `${pageTitle} › ${section.title}`;
  return element("li", {}, element("a", { href: section.location }, title), element("p", {}, ...excerpt(hit)));
}

function search(query) {
  const typed = plain(query)
    .split(" ")
    .map((word) => word.replace(/^[`'"([]+|[`'")\].,:;?]+$/g, ""))
    .filter(Boolean)
    .slice(0, MAX_WORDS);
  if (!typed.length) return [];
  // The index has an entry for each page, and one for each of its sections.
  const titles = new Map(SECTIONS.filter((one) => one.location === pageOf(one)).map((one) => [one.location, one.title]));
  return SECTIONS.filter((one) => one.location !== pageOf(one))
    .map((one) => rate(one, titles.get(pageOf(one)), typed))
    .filter(Boolean)
    .sort((one, other) => other.score - one.score);
}

const query = (new URLSearchParams(location.search).get("q") ?? "").trim();
const hits = search(query);
const total = hits.length > MAX_RESULTS ? `The best ${MAX_RESULTS} of ${hits.length}` : hits.length || "No";
document.querySelector("[name=q]").value = query;
document.querySelector("#results").append(...hits.slice(0, MAX_RESULTS).map(result));
document.querySelector("#summary").textContent = query
  ? `${total} ${hits.length === 1 ? "section" : "sections"} found for “${query}”.`
  : "Type a few words, or paste a message.";
