// Trades a token for the cookie. The token is sent once, in a header, and kept nowhere.

import { call, startOver, user } from "../parts/api.js";
import { h, update } from "../parts/dom.js";
import { brand } from "../parts/navigation.js";
import { note, problem } from "../parts/widgets.js";

function loginForm(look, title, hint, loggedIn) {
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const complaint = h("div", {});

  async function onsubmit(event) {
    event.preventDefault();
    try {
      const token = input.value.trim().replace(/^Bearer\s+/i, "");
      if (!/^[!-~]+$/.test(token)) throw new Error("This is no token: it has spaces or special characters");
      await call("POST", "/session", undefined, { authorization: `Bearer ${token}` });
      loggedIn();
    } catch (error) {
      update(complaint, problem(error));
      input.select();
    }
  }

  const label = h("label", {}, h("span", {}, "Token"), input);
  return h("form", { class: look, onsubmit }, title, label, note(hint), complaint, h("button", { class: "primary" }, "Log in"));
}

/** Returns once the user is logged in. */
export async function logIn(main) {
  const hint = ["The first one is in ", h("code", {}, "secrets/admin.token"), " in the node's data directory."];
  await new Promise((resolve) => {
    main.replaceChildren(loginForm("card login", h("h1", {}, brand()), hint, resolve));
    main.querySelector("input").focus();
  });
  main.replaceChildren();
}

/** After a restart of the node. Covers the page, which continues where it was if the token is the same. */
export async function logInAgain() {
  const dialog = h("dialog", { class: "locked", "aria-label": "Log in again" });
  const hint = `A restart of ${user.node} ends all logins. The page continues where you were.`;
  await new Promise((resolve) => {
    dialog.append(loginForm("", h("h2", {}, "Log in again"), hint, resolve));
    dialog.onclose = () => dialog.isConnected && dialog.showModal();
    document.body.prepend(dialog);
    dialog.showModal();
  });
  const now = await call("GET", "/whoami").catch(() => ({}));
  if (now.name !== user.name) await startOver();
  dialog.remove();
}
