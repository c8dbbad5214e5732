// REST client. The browser adds the session cookie, which scripts cannot read.

// Relative to the page: a reverse proxy may serve the node below any path.
const PREFIX = new URL("api/v1", document.baseURI).href;
const UNAVAILABLE_STATUSES = [502, 503, 504];
// The node gives a source 150 seconds more to answer.
const usualTimeoutMs = (route) => (route.startsWith("/source") ? 210000 : 60000);

/**
 * The logged-in user from /whoami, plus `node`, the name of the node that serves the page. projects.js
 * sets `project`, in which requests are made unless it is empty, and `role`, which applies there.
 */
export const user = {};

const projectHeader = () => (user.project ? { "novacron-project": user.project } : {});

/** `interrupted`: the node may have restarted, ending the sessions of tokens. `login`: a pending `logInAgain()`, which main.js supplies, like `sendWithConsent`. */
export const connection = { interrupted: false, login: null, logInAgain: null, sendWithConsent: null };

/** Thrown for a change that the user has not agreed to. That is no failure, and nothing reports it. */
export const NOT_SENT = new Error("The change was not sent");

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Template tag that URL-encodes the values in a path. */
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

/** Return the path prefix that forwards a request to `node`; empty for the local node. */
export const nodePrefix = (node) => (node ? path`/nodes/${node}` : "");

/** Return whether a retry may succeed: the node, or the peer it forwards to, may be restarting. */
export const isTemporary = (error) => error.unreachable || UNAVAILABLE_STATUSES.includes(error.status);

/** Build the error for a request without a response. `status` is the gateway's, if any. */
function unreachableError(method, status) {
  connection.interrupted = true;
  return Object.assign(new Error(`The node is not responding${status ? `: the gateway returned status ${status}` : ""}`), {
    unreachable: true,
    remedy:
      method === "GET"
        ? "The node may be restarting. If this persists, check that it is running and reachable."
        : "The request may still have been applied. Check before you retry.",
  });
}

function checkResponse(method, status, content) {
  if (status < 400 && content) return content;
  // Errors from the node itself have an `instance` field.
  if (UNAVAILABLE_STATUSES.includes(status) && !content?.instance) throw unreachableError(method, status);
  throw Object.assign(new Error(content?.detail ?? `Unexpected response with status ${status}`), content);
}

/** Reload the page, discarding all displayed data. Never resolves. */
export const reloadPage = () => new Promise(() => location.reload());

/** Wait until the user has logged in again. Views and open dialogs survive a node restart. */
function renewLogin() {
  // Without an interruption, the login has expired or its token was revoked.
  if (!connection.interrupted) return reloadPage();
  connection.login ??= connection.logInAgain().finally(() => (connection.login = null));
  return connection.login;
}

/** A pattern of the method and route for each change that has a dry run. */
let planned = [];

export async function loadPlannedRoutes() {
  const response = await fetch(new URL("web/planned.json", document.baseURI), { method: "GET" }).catch(() => Promise.reject(unreachableError("GET")));
  const routes = checkResponse("GET", response.status, await response.json().catch(() => null));
  planned = routes.map((route) => new RegExp(`^${route.replace(/\{\w+\}/g, "[^/]+")}$`));
}

/** Describe a request without sending it, so that its plan can be shown first. */
export const prepare = (method, route, body, headers = projectHeader()) => ({ method, route, body, headers });

/** Return the request for the plan of a prepared one, or null if it has none or is a dry run itself. */
export function dryRunOf(request) {
  const [, node = "", own, query] = /^(\/nodes\/[^/]+(?=\/))?([^?]*)(.*)$/s.exec(request.route);
  const isPlanned = !request.body?.dry_run && planned.some((pattern) => pattern.test(`${request.method} ${own}`));
  return isPlanned ? { ...request, route: `${node}/plans${own}${query}` } : null;
}

/** Send a request. A change that has a plan passes consent.js, so that no caller can omit that. */
export function call(method, route, body, headers) {
  const request = prepare(method, route, body, headers);
  return dryRunOf(request) ? connection.sendWithConsent(request) : transmit(request);
}

/** Send a prepared request without asking, retrying only on 401 and 429. Throws an Error with the problem's fields. */
export async function transmit(request) {
  const { method, route, body, headers, timeoutMs = usualTimeoutMs(route) } = request;
  const loggedIn = user.role && !/^\/(session|login)(\/|$)/.test(route) && !(connection.login && route === "/whoami");
  if (loggedIn) await connection.login;
  const lost = () => Promise.reject(unreachableError(method));
  const response = await fetch(PREFIX + route, {
    method,
    headers: { "content-type": "application/json", ...headers },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(timeoutMs),
  }).catch(lost);
  // After wrong passwords, the wait is minutes, and the dialog must say so.
  const seconds = response.status === 429 && !(method === "POST" && route === "/account") && Number(response.headers.get("retry-after"));
  if (loggedIn && (seconds || response.status === 401)) {
    await (seconds ? sleep(1000 * seconds) : renewLogin());
    return transmit(request);
  }
  const content = await response.json().catch((error) => (error instanceof SyntaxError ? null : lost()));
  return checkResponse(method, response.status, content);
}

export const get = (route) => call("GET", route);
export const post = (route, body) => call("POST", route, body);

/** Fetch optional data: a failure yields `{error}`, unless the node itself is unreachable. */
export const getOptional = (route) => get(route).catch((error) => (error.unreachable ? Promise.reject(error) : { error }));

/** Upload a file of any size. Uses XMLHttpRequest because fetch reports no upload progress. */
export async function upload(route, file, onprogress, signal) {
  const request = new XMLHttpRequest();
  await new Promise((resolve, reject) => {
    request.open("PUT", PREFIX + route);
    for (const header of Object.entries(projectHeader())) request.setRequestHeader(...header);
    request.responseType = "json";
    request.upload.onprogress = onprogress;
    request.onload = resolve;
    request.onerror = () => reject(unreachableError("PUT"));
    request.onabort = () => reject(new Error("The upload was cancelled"));
    signal.onabort = () => request.abort();
    request.send(file);
  });
  return checkResponse("PUT", request.status, request.response);
}

/** Have the browser save the response to a file, without buffering it in the page. */
export function download(route, name) {
  Object.assign(document.createElement("a"), { href: PREFIX + route, download: name }).click();
}

export function openSocket(route) {
  const socket = new WebSocket(PREFIX.replace("http", "ws") + route);
  socket.binaryType = "arraybuffer";
  return socket;
}
