// Calls to the node. The browser adds the cookie, which no script can read.

// Relative to the page: a reverse proxy may serve the node below any path.
const PREFIX = new URL("api/v1", document.baseURI).href;

/** Who is logged in, as /whoami says. */
export const user = {};

/** A template for paths that escapes what is put in. */
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

/** What stands before the path of a call that `node` is to answer; none: the node of this page. */
export const on = (node) => (node ? path`/nodes/${node}` : "");

const silence = () =>
  Object.assign(new Error("The node does not answer"), {
    remedy: "Check that it runs, and that you can reach it",
  });

function answered(status, content) {
  // The session is over. Loading again forgets all that was shown, and leads to the login.
  if (status === 401 && user.role) location.reload();
  if (status < 400 && content) return content;
  throw Object.assign(new Error(content?.detail ?? `The answer has the status ${status}`), content);
}

/** Throws an Error with the members of the problem document. */
export async function call(method, where, body, headers = {}) {
  const answer = await fetch(PREFIX + where, {
    method,
    headers: { "content-type": "application/json", ...headers },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(60000),
  }).catch(() => Promise.reject(silence()));
  const seconds = answer.headers.get("retry-after");
  if (answer.status === 429 && seconds && user.role) {
    await new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
    return call(method, where, body, headers);
  }
  return answered(answer.status, await answer.json().catch(() => null));
}

export const get = (where) => call("GET", where);
export const post = (where, body) => call("POST", where, body);

/** Send a file of any size. Not by fetch, which tells nothing of its progress. */
export async function upload(where, file, onprogress, signal) {
  const request = new XMLHttpRequest();
  await new Promise((resolve, reject) => {
    request.open("PUT", PREFIX + where);
    request.responseType = "json";
    request.upload.onprogress = onprogress;
    request.onload = resolve;
    request.onerror = request.onabort = () => reject(silence());
    signal.onabort = () => request.abort();
    request.send(file);
  });
  return answered(request.status, request.response);
}

export function openSocket(where) {
  const socket = new WebSocket(PREFIX.replace("http", "ws") + where);
  socket.binaryType = "arraybuffer";
  return socket;
}
