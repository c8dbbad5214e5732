// Links to the manual, which the node serves beside this page.

import { h } from "./dom.js";

// cli/output/manual_pages.py recognizes the same two forms.
const MENTION = /(\brunbook [a-z]+(?:-[a-z]+)+|(?<![\w/])docs\/(?:guide|reference|runbook)\/[\w-]+\.md(?:#[\w-]+)?)/;

export const manualLink = (page, ...content) => h("a", { href: `manual/${page}`, target: "_blank" }, content);

function pageOf(mention) {
  if (mention.startsWith("runbook ")) return `${mention.replace(" ", "/")}.html`;
  return mention.slice("docs/".length).replace("README.md", "index.md").replace(".md", ".html");
}

/** Render a message of the node, with a link for each page of the manual that it names. */
export const withManualLinks = (text) =>
  text && typeof text === "string" ? text.split(MENTION).map((part, n) => (n % 2 ? manualLink(pageOf(part), part) : part)) : text;
