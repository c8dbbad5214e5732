// Calls to the node. The browser adds the cookie, which no script can read.

// Relative to the page: a reverse proxy may serve the node below any path.
const PREFIX = new URL("api/v1", document.baseURI).href;
const UNAVAILABLE = [502, 503, 504];

/** Who is logged in, as /whoami says, and `node`: the name of the node that serves the page. */
export const user = {};

/** `interrupted`: the node may have restarted, which ends all logins. `login`: pending while the user logs in again. */
export const connection = { interrupted: false, login: null };

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** A template for paths that escapes what is put in. */
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

/** What stands before the path of a call that `node` is to answer; none: the node of this page. */
export const on = (node) => (node ? path`/nodes/${node}` : "");

/** Whether the same read may succeed later: this node, or the one that it asked, may be restarting. */
export const isTemporary = (error) => error.unreachable || UNAVAILABLE.includes(error.status);

/** For a call that the node did not answer. `status` is that of a gateway which did. */
function unreachable(method, status) {
  connection.interrupted = true;
  return Object.assign(new Error(`The node does not answer${status ? `: a gateway reports status ${status}` : ""}`), {
    unreachable: true,
    remedy:
      method === "GET"
        ? "It may be restarting. If this lasts, check that it runs and that you can reach it."
        : "The request may have been carried out all the same: check before you repeat it.",
  });
}

function answered(method, status, content) {
  if (status < 400 && content) return content;
  // The node's own refusals have an instance.
  if (UNAVAILABLE.includes(status) && !content?.instance) throw unreachable(method, status);
  throw Object.assign(new Error(content?.detail ?? `The answer has the status ${status}`), content);
}

/** Load the page again, which forgets all that was shown. Never returns. */
export const startOver = () => new Promise(() => location.reload());

/** Returns once the user is logged in again. After a restart, views and open dialogs stay as they are. */
function renewLogin() {
  // Without an interruption, the login has expired or its token was revoked.
  if (!connection.interrupted) return startOver();
  connection.login ??= import("../views/login.js")
    .then(({ logInAgain }) => logInAgain())
    .finally(() => (connection.login = null));
  return connection.login;
}

/** Throws an Error with the members of the problem document. Only a call that was refused is sent again. */
export async function call(method, where, body, headers = {}) {
  const loggedIn = user.role && where !== "/session" && !(connection.login && where === "/whoami");
  if (loggedIn) await connection.login;
  const lost = () => Promise.reject(unreachable(method));
  const answer = await fetch(PREFIX + where, {
    method,
    headers: { "content-type": "application/json", ...headers },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(60000),
  }).catch(lost);
  const seconds = answer.status === 429 && Number(answer.headers.get("retry-after"));
  if (loggedIn && (seconds || answer.status === 401)) {
    await (seconds ? sleep(1000 * seconds) : renewLogin());
    return call(method, where, body, headers);
  }
  const content = await answer.json().catch((error) => (error instanceof SyntaxError ? null : lost()));
  return answered(method, answer.status, content);
}

export const get = (where) => call("GET", where);
export const post = (where, body) => call("POST", where, body);

/** For a part that a view can do without: gives `{error}` unless the node itself is unreachable. */
export const getOptional = (where) => get(where).catch((error) => (error.unreachable ? Promise.reject(error) : { error }));

/** Send a file of any size. Not by fetch, which tells nothing of its progress. */
export async function upload(where, file, onprogress, signal) {
  const request = new XMLHttpRequest();
  await new Promise((resolve, reject) => {
    request.open("PUT", PREFIX + where);
    request.responseType = "json";
    request.upload.onprogress = onprogress;
    request.onload = resolve;
    request.onerror = () => reject(unreachable("PUT"));
    request.onabort = () => reject(new Error("The upload was cancelled"));
    signal.onabort = () => request.abort();
    request.send(file);
  });
  return answered("PUT", request.status, request.response);
}

/** Have the browser write the answer to a file. It never passes through the page's memory. */
export function download(where, name) {
  Object.assign(document.createElement("a"), { href: PREFIX + where, download: name }).click();
}

export function openSocket(where) {
  const socket = new WebSocket(PREFIX.replace("http", "ws") + where);
  socket.binaryType = "arraybuffer";
  return socket;
}
