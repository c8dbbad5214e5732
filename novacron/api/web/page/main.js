// Renders the view that the URL hash names, and keeps it up to date.
//
// A view is a module in views/. Its default export takes the rest of the hash and returns
// `{title, load(), render(loaded)}`, and optionally `every`, its poll interval in milliseconds.

import { connection, get, getOptional, isTemporary, openSocket, sleep, user } from "./parts/api.js";
import { h, refresh, update } from "./parts/dom.js";
import { moment } from "./parts/format.js";
import { navigation, SECTIONS } from "./parts/navigation.js";
import { empty, heading, problem } from "./parts/widgets.js";

// Views also poll, because not every change emits an event.
const EVERY = 4000;
const SHORTEST_PAUSE = 400;
const RETRY_MS = 2000;
const CLOSED_FOR_TOKEN = 1008;

const main = document.querySelector("main");
const next = (name) => new Promise((resolve) => addEventListener(name, resolve, { once: true }));
let current = null;

function showFailure(title, error) {
  update(main, [heading(title), problem(error, isTemporary(error) ? "Retrying…" : "Reload the page.")]);
}

/** Return the result of `read`, retrying for as long as the node is unavailable. */
async function patiently(read, failed) {
  for (; ; await sleep(RETRY_MS)) {
    try {
      return await read();
    } catch (error) {
      if (!isTemporary(error)) throw error;
      failed(error);
    }
  }
}

function draw() {
  const { view, loaded, loadedAt, error } = current;
  update(main, [
    !loaded && heading(view.title),
    error && problem(error, `Retrying…${loaded ? ` Showing data from ${moment(loadedAt)}.` : ""}`),
    loaded && h("div", { key: "view", class: "view" }, view.render(loaded)),
  ]);
}

const forbidden = ({ title, role }) => ({
  title,
  load: async () => true,
  render: () => [heading(title), empty(`This view requires a token with the ${role} role.`)],
});

async function viewOf(section, rest) {
  const { detail, role = user.role } = SECTIONS[section];
  if (role !== user.role) return forbidden(SECTIONS[section]);
  return (await import(`./views/${(rest[0] && detail) || section}.js`)).default(...rest.map(decodeURIComponent));
}

/** Handle a failed import. Browsers never retry one, so reload the page after a node outage. */
async function recover(shown, title, cause) {
  let wasAway = false;
  const show = (error) => shown === current && showFailure(title, error);
  const failed = (error) => {
    wasAway = true;
    show(error);
  };
  await patiently(() => shown === current && get("/session"), failed).catch(() => {});
  if (wasAway && shown === current) location.reload();
  else show(cause);
}

async function open() {
  const [name, ...rest] = location.hash.slice(2).split("/");
  const section = Object.hasOwn(SECTIONS, name) ? name : "overview";
  const shown = (current = {});
  update(document.querySelector("nav"), navigation(section));
  try {
    shown.view = await viewOf(section, rest);
  } catch (error) {
    return recover(shown, SECTIONS[section].title, error);
  }
  for (let first = true; shown === current; first = false) {
    const changed = next("refresh");
    const began = performance.now();
    try {
      Object.assign(shown, { loaded: await shown.view.load(), loadedAt: Date.now() / 1000, error: null });
    } catch (error) {
      shown.error = error;
    }
    if (shown !== current) return;
    if (first) {
      main.replaceChildren();
      main.focus();
      scrollTo(0, 0);
    }
    document.title = `${shown.view.title} · NovaCron`;
    draw();
    // Poll a slow node less often, however many events arrive.
    await sleep(Math.min(SHORTEST_PAUSE + performance.now() - began, EVERY));
    const every = shown.error && isTemporary(shown.error) ? RETRY_MS : (shown.view.every ?? EVERY);
    await Promise.race([changed, sleep(every - SHORTEST_PAUSE)]);
    if (document.hidden) await next("visibilitychange");
  }
}

function followEvents(pause = 1000) {
  const socket = openSocket("/events");
  socket.onopen = () => {
    pause = 1000;
    connection.interrupted = false;
  };
  socket.onmessage = refresh;
  socket.onclose = async ({ code }) => {
    connection.interrupted = code !== CLOSED_FOR_TOKEN;
    refresh();
    await sleep(pause);
    // Also waits for a new login: opening the stream without one logs a denial in the audit log.
    await get("/version").catch(() => {});
    followEvents(Math.min(2 * pause, 60000));
  };
}

function focusSearch(event) {
  if (event.key !== "/" || event.target.closest("input, textarea, select, canvas")) return;
  event.preventDefault();
  main.querySelector("[type=search]")?.focus();
}

const read = (work) => patiently(work, (error) => showFailure("NovaCron", error));
// The token behind an open session may have been revoked.
const whoami = () => get("/whoami").catch((error) => (error.status === 401 ? null : Promise.reject(error)));

try {
  let known = (await read(() => get("/session"))).open && (await read(whoami));
  while (!known) {
    await (await import("./views/login.js")).logIn(main);
    known = await read(whoami);
  }
  const { nodes } = await read(() => getOptional("/nodes"));
  Object.assign(user, known, { node: nodes?.[0].name ?? "this node" });
  document.body.dataset.role = user.role;
  addEventListener("hashchange", open);
  addEventListener("redraw", () => current.loaded && draw());
  addEventListener("keydown", focusSearch);
  open();
  followEvents();
} catch (error) {
  showFailure("NovaCron", error);
}
