// Renders the view that the URL hash names, and keeps it up to date.
//
// A view is a module in views/. Its default export takes the rest of the hash and returns
// `{title, load(), render(loaded)}`, and optionally `every`, its poll interval in milliseconds,
// and `pace(loaded)`, the least time between two loads that events cause.

import { parameter, route } from "./parts/address.js";
import { connection, get, getOptional, isTemporary, loadPlannedRoutes, openSocket, sleep, user } from "./parts/api.js";
import { sendWithConsent } from "./parts/consent.js";
import { h, redraw, refresh, update } from "./parts/dom.js";
import { handleFinderKey } from "./parts/finder.js";
import { dateTime } from "./parts/format.js";
import { findSection, missingRole, showNavigation } from "./parts/navigation.js";
import { openNotification } from "./parts/notices.js";
import { adoptProject, chosenProject, enterView, otherProjectOfAddress, putProjectInAddress, reloadAccess, startAs } from "./parts/projects.js";
import { keepTablesFitted } from "./parts/table-fit.js";
import { empty, errorBanner, heading, warning } from "./parts/widgets.js";
import { finishProviderLogin, logIn, logInAgain } from "./views/login.js";

// Views also poll, because not every change emits an event.
const POLL_INTERVAL_MS = 4000;
const MIN_POLL_INTERVAL_MS = 400;
const ACCESS_INTERVAL_MS = 30000;
const LOADING_NOTICE_MS = 1000;
const RETRY_MS = 2000;
const CLOSE_CODE_UNAUTHORIZED = 1008;

const main = document.querySelector("main");
const nextEvent = (name, signal) => new Promise((resolve) => addEventListener(name, resolve, { once: true, signal }));
let current = null;

function showFailure(title, error) {
  update(main, [heading(title), errorBanner(error, isTemporary(error) ? "Retrying…" : "Reload the page.")]);
}

/** Return the result of `read`, retrying for as long as the node is unavailable. */
async function retryWhileUnavailable(read, failed) {
  for (; ; await sleep(RETRY_MS)) {
    try {
      return await read();
    } catch (error) {
      if (!isTemporary(error)) throw error;
      failed(error);
    }
  }
}

function renderView() {
  // The address changes before its event, and its parameters are not this view's.
  if (route() !== current.route) return;
  const { view, loaded, loadedAt, error } = current;
  update(main, [
    !loaded && heading(view.title),
    error && errorBanner(error, `Retrying…${loaded ? ` Showing data from ${dateTime(loadedAt)}.` : ""}`),
    loaded && h("div", { key: "view", class: "view" }, view.render(loaded)),
  ]);
}

const forbiddenView = (title, missing) => ({
  title,
  load: async () => true,
  render: () => [heading(title), empty(`This view requires ${missing}.`)],
});

async function importView(section, rest) {
  const { name, title, view = name, detail } = section;
  const missing = missingRole(section);
  if (missing) return forbiddenView(title, missing);
  return (await import(`./views/${(rest[0] && detail) || view}.js`)).default(...rest.map(decodeURIComponent));
}

/** Handle a failed import. Browsers never retry one, so reload the page after a node outage. */
async function recoverFromImportError(shown, title, cause) {
  let wasUnavailable = false;
  const show = (error) => shown === current && showFailure(title, error);
  const failed = (error) => {
    wasUnavailable = true;
    show(error);
  };
  await retryWhileUnavailable(() => shown === current && get("/session"), failed).catch(() => {});
  if (wasUnavailable && shown === current) location.reload();
  else show(cause);
}

/** Choose the project that a list's address names. It may have been created or granted a moment ago. */
async function openProject(shown, name) {
  if (adoptProject(name)) return;
  const failed = (error) => shown === current && showFailure(shown.section.title, error);
  await retryWhileUnavailable(() => shown === current && reloadAccess(), failed).catch(() => {});
  if (shown !== current || adoptProject(name)) return;
  const instead = chosenProject() ? `project ${chosenProject()}` : "all projects";
  openNotification("Open project")("failed", warning(`Project ${name} does not exist, or you have no role in it. This page shows ${instead}.`));
}

async function showCurrentView({ keepFocus } = {}) {
  const [name, ...rest] = route().slice(2).split("/");
  const section = findSection(name, rest[0]);
  const shown = (current = { section, route: route() });
  const projectBefore = user.project;
  shown.listsProject = section.inProject && !rest[0];
  if (shown.listsProject) {
    const other = otherProjectOfAddress();
    shown.seeksProject = other !== null;
    if (shown.seeksProject) await openProject(shown, other);
    if (shown !== current) return;
    shown.seeksProject = false;
    putProjectInAddress();
  }
  enterView(Boolean(section.inProject));
  // The buttons of the former view would act in the new project.
  if (user.project !== projectBefore) main.replaceChildren();
  showNavigation(section);
  try {
    shown.view = await importView(section, rest);
  } catch (error) {
    return recoverFromImportError(shown, section.title, error);
  }
  for (let first = true; shown === current; first = false) {
    const round = new AbortController();
    const requested = nextEvent("refresh", round.signal);
    const changed = Promise.race([requested, nextEvent("nodeevent", round.signal)]);
    const began = performance.now();
    // The former view must not pass for this one while a dead node or backup target times out.
    const notice = first && setTimeout(() => shown === current && main.replaceChildren(empty("Loading…")), LOADING_NOTICE_MS);
    try {
      Object.assign(shown, { loaded: await shown.view.load(), loadedAt: Date.now() / 1000, error: null });
    } catch (error) {
      shown.error = error;
      // The role or the project may be gone.
      if (error.status === 403 || error.status === 404) reloadAccess().catch(() => {});
    }
    clearTimeout(notice);
    if (shown !== current) return;
    if (first) {
      main.replaceChildren();
      if (!keepFocus) main.focus();
      scrollTo(0, 0);
    }
    document.title = `${shown.view.title} · NovaCron`;
    renderView();
    // Poll a slow node less often, however many events arrive.
    await sleep(Math.min(MIN_POLL_INTERVAL_MS + performance.now() - began, POLL_INTERVAL_MS));
    // The events of a large cluster never pause, but the user's own requests show at once.
    const paceMs = shown.loaded && shown.view.pace?.(shown.loaded);
    if (paceMs > MIN_POLL_INTERVAL_MS) await Promise.race([requested, sleep(paceMs - MIN_POLL_INTERVAL_MS)]);
    const every = shown.error && isTemporary(shown.error) ? RETRY_MS : (shown.view.every ?? POLL_INTERVAL_MS);
    await Promise.race([changed, sleep(every - MIN_POLL_INTERVAL_MS)]);
    round.abort();
    if (document.hidden) await nextEvent("visibilitychange");
  }
}

/** A view stays, with its selection and the focus, if only its parameters change. */
function followAddress() {
  const changesProject = current.seeksProject || (current.listsProject && otherProjectOfAddress() !== null);
  if (route() !== current.route || changesProject) return showCurrentView();
  if (current.listsProject) putProjectInAddress();
  redraw();
  refresh();
}

function followEvents(delayMs = 1000) {
  const socket = openSocket("/events");
  socket.onopen = () => {
    delayMs = 1000;
    connection.interrupted = false;
  };
  socket.onmessage = () => dispatchEvent(new Event("nodeevent"));
  socket.onclose = async ({ code }) => {
    connection.interrupted = code !== CLOSE_CODE_UNAUTHORIZED;
    refresh();
    await sleep(delayMs);
    // Also waits for a new login: opening the stream without one logs a denial in the audit log.
    await get("/version").catch(() => {});
    followEvents(Math.min(2 * delayMs, 60000));
  };
}

function focusSearch(event) {
  if (event.key !== "/" || event.target.closest("input, textarea, select, canvas")) return;
  event.preventDefault();
  main.querySelector("[type=search]")?.focus();
}

const readWithRetry = (work) => retryWhileUnavailable(work, (error) => showFailure("NovaCron", error));
// The token behind an open session may have been revoked.
const whoami = () => get("/whoami").catch((error) => (error.status === 401 ? null : Promise.reject(error)));

document.querySelector("#not-started").remove();
Object.assign(connection, { logInAgain, sendWithConsent });
keepTablesFitted();
try {
  let refusal = await finishProviderLogin().catch((error) => error);
  let identity = !refusal && (await readWithRetry(() => get("/session"))).open && (await readWithRetry(whoami));
  for (; !identity; refusal = null) {
    await logIn(main, refusal);
    identity = await readWithRetry(whoami);
  }
  const [{ nodes }] = await readWithRetry(() => Promise.all([getOptional("/nodes"), loadPlannedRoutes()]));
  user.node = nodes?.[0].name ?? "this node";
  await startAs(identity);
  addEventListener("hashchange", followAddress);
  // Arrow keys choose one project after another, so the focus stays in the selector.
  addEventListener("projectchange", () => showCurrentView({ keepFocus: document.activeElement.matches(".project select") }));
  addEventListener("accesschange", () => {
    showNavigation(current.section);
    if (current.listsProject && route() === current.route && !parameter("project")) putProjectInAddress();
  });
  setInterval(() => document.hidden || connection.login || reloadAccess().catch(() => {}), ACCESS_INTERVAL_MS);
  addEventListener("redraw", () => current.loaded && renderView());
  addEventListener("keydown", focusSearch);
  addEventListener("keydown", handleFinderKey);
  showCurrentView();
  followEvents();
} catch (error) {
  showFailure("NovaCron", error);
}
