// The page's address. In `#/machines?q=tag:prod`, the route names the view, and the parameters say what it shows.

import { h } from "./dom.js";
import { term } from "./query.js";

export const route = () => location.hash.split("?")[0] || "#/";

const parameters = () => new URLSearchParams(location.hash.replace(/^[^?]*/, ""));

/** Return a parameter's value, or "" if it is absent. */
export const parameter = (name) => parameters().get(name) ?? "";

function address(to, values) {
  // People read and paste these addresses.
  const query = String(new URLSearchParams(Object.entries(values).filter(([, value]) => value))).replace(/%3A|%2C/g, decodeURIComponent);
  return query ? `${to}?${query}` : to;
}

/** Return the present address with other parameters. An empty one is left out. */
export const addressWith = (changes) => address(route(), { ...Object.fromEntries(parameters()), ...changes });

/** Change parameters in place, so that Back leaves the view instead of undoing each key. */
export const setParameters = (changes) => history.replaceState(null, "", addressWith(changes));

/** Return the address of the list of `section` with exact `filters`, such as `{ node: "node-a" }`. */
export function listAddress(section, filters) {
  const q = Object.entries(filters).map(([key, value]) => term(key, value)).join(" ");
  return address(`#/${section}`, { q });
}

export const listLink = (text, section, filters) => h("a", { href: listAddress(section, filters) }, text);
