// Shows the view that the address names, and keeps it current.
//
// A view is a file of views/. Its default export takes the rest of the address and returns
// `{title, load(), render(loaded)}`, and `every`: milliseconds between two loads, if not the usual.

import { get, openSocket, user } from "./parts/api.js";
import { h, update } from "./parts/dom.js";
import { navigation, SECTIONS } from "./parts/navigation.js";
import { problem } from "./parts/widgets.js";

// The feed tells of this node alone: what other nodes do is asked for.
const EVERY = 4000;
const SHORTEST_PAUSE = 400;

const main = document.querySelector("main");
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const next = (name) => new Promise((resolve) => addEventListener(name, resolve, { once: true }));
let current = null;

function draw() {
  const { view, loaded, error } = current;
  update(main, [
    error && problem(error, loaded && "What follows may be out of date."),
    loaded && h("div", { key: "view", class: "view" }, view.render(loaded)),
  ]);
}

async function open() {
  const [name, ...rest] = location.hash.slice(2).split("/");
  const section = Object.hasOwn(SECTIONS, name) ? name : "overview";
  const shown = (current = {});
  update(document.querySelector("nav"), navigation(section));
  try {
    const file = (rest[0] && SECTIONS[section].detail) || section;
    shown.view = (await import(`./views/${file}.js`)).default(...rest.map(decodeURIComponent));
  } catch (error) {
    shown.error = error;
    return draw();
  }
  for (let first = true; shown === current; first = false) {
    const changed = next("refresh");
    const began = performance.now();
    try {
      Object.assign(shown, { loaded: await shown.view.load(), error: null });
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
    // A node that is slow to answer is asked less often, however many events come.
    await sleep(Math.min(SHORTEST_PAUSE + performance.now() - began, EVERY));
    await Promise.race([changed, sleep((shown.view.every ?? EVERY) - SHORTEST_PAUSE)]);
    if (document.hidden) await next("visibilitychange");
  }
}

function followEvents(pause = 1000) {
  const socket = openSocket("/events");
  socket.onopen = () => (pause = 1000);
  socket.onmessage = () => dispatchEvent(new Event("refresh"));
  socket.onclose = () => setTimeout(followEvents, pause, Math.min(2 * pause, 60000));
}

function focusSearch(event) {
  if (event.key !== "/" || event.target.closest("input, textarea, select, canvas")) return;
  event.preventDefault();
  main.querySelector("[type=search]")?.focus();
}

try {
  // The token behind an open session may have been revoked.
  const known = (await get("/session")).open && (await get("/whoami").catch(() => null));
  if (!known) await (await import("./views/login.js")).logIn(main);
  Object.assign(user, known || (await get("/whoami")));
  document.body.dataset.role = user.role;
  addEventListener("hashchange", open);
  addEventListener("redraw", () => current.loaded && draw());
  addEventListener("keydown", focusSearch);
  open();
  followEvents();
} catch (error) {
  update(main, problem(error, "Load the page again."));
}
