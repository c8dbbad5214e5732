// Logs in with a password, through the identity provider or with a token. Each yields a secret that
// is sent once, in a header, to get the session cookie, and is never stored.

import { call, get, post, reloadPage, user } from "../parts/api.js";
import { PASSWORD_HINT } from "../parts/credentials.js";
import { h, update } from "../parts/dom.js";
import { brand } from "../parts/navigation.js";
import { button, errorBanner, note, warning } from "../parts/widgets.js";

// The provider sends the browser back to the page itself, and only this tab knows the login that it
// began. So it does not matter which node serves the page then, or below which path.
const REDIRECT_URI = new URL(".", document.baseURI).href;
const BEGUN = "login through the provider";

const openSession = (secret) => call("POST", "/session", undefined, { authorization: `Bearer ${secret}` });

function input(text, attributes) {
  const field = h("input", { required: true, autocapitalize: "off", spellcheck: "false", ...attributes });
  return [field, h("label", {}, h("span", {}, text), field)];
}

async function beginProviderLogin() {
  const { url, state, verifier } = await post("/login/redirect", { redirect_uri: REDIRECT_URI });
  sessionStorage.setItem(BEGUN, JSON.stringify({ state, verifier, hash: location.hash }));
  location.assign(url);
}

/** Finish a login if the provider has just sent the browser back. Throws if that login fails. */
export async function finishProviderLogin() {
  const query = new URLSearchParams(location.search);
  if (!query.has("state")) return;
  if (query.get("state").startsWith("test.")) throw new Error("This was a test of the identity provider. Paste this page's address where the test asks for it.");
  const begun = JSON.parse(sessionStorage.getItem(BEGUN));
  sessionStorage.removeItem(BEGUN);
  history.replaceState(null, "", REDIRECT_URI + (begun?.hash ?? ""));
  // Anyone can make a link with such a query, so its text is shown only for a login of this tab.
  if (begun?.state !== query.get("state")) return;
  if (!query.has("code")) {
    throw new Error(`The identity provider refused the login: ${query.get("error_description") ?? query.get("error")}`);
  }
  const proof = { code: query.get("code"), state: begun.state, verifier: begun.verifier };
  await openSession((await post("/login/redirect/finish", { ...proof, redirect_uri: REDIRECT_URI, origin })).token);
}

/** `attempt(work)` runs a login, which resolves to whether it is complete, and shows its error. */
function passwordForm(attempt, className, directory) {
  const [name, nameLabel] = input("User", { autocomplete: "username" });
  if (directory) nameLabel.append(note(`Your name in ${directory}, or that of a local user`));
  const [password, passwordLabel] = input("Password", { type: "password", autocomplete: "current-password" });
  const [code, codeLabel] = input("Code", { autocomplete: "one-time-code", required: false });
  codeLabel.append(note("From your authenticator app, or a recovery code"));

  const choosing = { type: "password", autocomplete: "new-password", minlength: 12, maxlength: 256 };
  const [own, ownLabel] = input("New password", choosing);
  const [repeated, repeatedLabel] = input("Repeat it", choosing);
  ownLabel.append(note(PASSWORD_HINT));
  const replacement = h("fieldset", { style: "gap: 16px" }, h("legend", {}, "This password is temporary. Choose your own."), ownLabel, repeatedLabel);
  // Another user's password, or another password, may not be temporary.
  name.oninput = password.oninput = () => replacement.remove();

  function askForCode() {
    (replacement.isConnected ? replacement : passwordLabel).after(codeLabel);
    code.focus();
  }

  function askForOwnPassword() {
    passwordLabel.after(replacement);
    own.focus();
  }

  async function logInWithPassword() {
    const new_password = replacement.isConnected ? own.value : undefined;
    if (new_password && new_password !== repeated.value) {
      repeated.select();
      throw new Error("The two new passwords differ.");
    }
    const proof = { user: name.value.trim(), password: password.value, code: code.value, new_password, origin };
    const result = await post("/login/password", proof).catch((error) => {
      if (error.code === "login.temporary_password") return null;
      // A recovery code gets past the limits and past the queue of strangers, and needs no TOTP key.
      if (["login.throttled", "login.busy", "state.secret_unavailable"].includes(error.code)) askForCode();
      else (error.code === "login.invalid" ? own : codeLabel.isConnected ? code : password).select();
      throw error;
    });
    if (!result) return askForOwnPassword();
    if (result.state !== "done") return askForCode();
    // A newcomer without a second factor is taken to where it is set up.
    if (new_password && !codeLabel.isConnected) location.hash = "/account";
    return openSession(result.token);
  }

  return h("form", { onsubmit: attempt(logInWithPassword) }, nameLabel, passwordLabel, h("button", { class: className }, "Log in"));
}

function tokenForm(attempt, hint) {
  const [field, label] = input("Token", { type: "password", autocomplete: "current-password" });

  async function logInWithToken() {
    field.select();
    const token = field.value.trim().replace(/^Bearer\s+/i, "");
    if (!/^[!-~]+$/.test(token)) throw new Error("Invalid token: contains spaces or special characters");
    return openSession(token);
  }

  return h("form", { onsubmit: attempt(logInWithToken) }, label, note(hint), h("button", { class: "primary" }, "Log in"));
}

/** Fill `box` with the ways to log in, and wait until one has worked. */
async function offerLogins(box, title, tokenHint, { refusal, withToken } = {}) {
  const { password, provider, directory } = await get("/login").catch(() => ({}));
  const hasPeople = Boolean(password || provider);
  const errorBox = h("div", {}, refusal && errorBanner(refusal));
  return new Promise((resolve) => {
    let busy = false;
    const attempt = (work) => async (event) => {
      event.preventDefault();
      if (busy) return;
      busy = true;
      update(errorBox, []);
      await work().then((done) => done && resolve(), (error) => update(errorBox, errorBanner(error)));
      busy = false;
    };
    // Only over TLS or loopback is the page a secure context.
    const people = () =>
      isSecureContext
        ? [
            provider && button(`Log in with ${provider}`, attempt(beginProviderLogin), { class: "primary" }),
            password && passwordForm(attempt, provider ? null : "primary", directory),
          ]
        : warning("People can log in only over HTTPS.");

    function show(token) {
      const other = hasPeople && button(token ? "Log in as a person" : "Use a token", () => show(!token));
      const content = [title, errorBox, token ? tokenForm(attempt, tokenHint) : people(), other];
      box.replaceChildren(...content.flat().filter(Boolean));
      box.querySelector("input, button").focus();
    }
    show(withToken || !hasPeople);
  });
}

/** Show the login form, with the error `refusal` if any, and wait until the user has logged in. */
export async function logIn(main, refusal) {
  const hint = ["The initial token is in ", h("code", {}, "secrets/admin.token"), " in the node's data directory."];
  const box = h("div", { class: "card login" });
  main.replaceChildren(box);
  await offerLogins(box, h("h1", {}, brand()), hint, { refusal });
  main.replaceChildren();
}

/** Show a login dialog after an outage. The page resumes if the token or the person is the same. */
export async function logInAgain() {
  const box = h("div", {});
  const dialog = h("dialog", { class: "locked", "aria-label": "Log in again" }, box);
  const hint = `Restarting ${user.node} ends the sessions of tokens. Log in to continue where you left off.`;
  dialog.onclose = () => dialog.isConnected && dialog.showModal();
  document.body.prepend(dialog);
  dialog.showModal();
  await offerLogins(box, h("h2", {}, "Log in again"), hint, { withToken: user.kind !== "user" });
  const now = await call("GET", "/whoami").catch(() => ({}));
  if (now.name !== user.name) await reloadPage();
  dialog.remove();
}
