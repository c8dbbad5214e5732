// Exchanges a token for a session cookie. The token is sent once, in a header, and never stored.

import { call, reloadPage, user } from "../parts/api.js";
import { h, update } from "../parts/dom.js";
import { brand } from "../parts/navigation.js";
import { errorBanner, note } from "../parts/widgets.js";

function loginForm(className, title, hint, loggedIn) {
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const errorBox = h("div", {});

  async function onsubmit(event) {
    event.preventDefault();
    try {
      const token = input.value.trim().replace(/^Bearer\s+/i, "");
      if (!/^[!-~]+$/.test(token)) throw new Error("Invalid token: contains spaces or special characters");
      await call("POST", "/session", undefined, { authorization: `Bearer ${token}` });
      loggedIn();
    } catch (error) {
      update(errorBox, errorBanner(error));
      input.select();
    }
  }

  const label = h("label", {}, h("span", {}, "Token"), input);
  return h("form", { class: className, onsubmit }, title, label, note(hint), errorBox, h("button", { class: "primary" }, "Log in"));
}

/** Show the login form and wait until the user has logged in. */
export async function logIn(main) {
  const hint = ["The initial token is in ", h("code", {}, "secrets/admin.token"), " in the node's data directory."];
  await new Promise((resolve) => {
    main.replaceChildren(loginForm("card login", h("h1", {}, brand()), hint, resolve));
    main.querySelector("input").focus();
  });
  main.replaceChildren();
}

/** Show a login dialog after a node restart. The page resumes if the token is the same. */
export async function logInAgain() {
  const dialog = h("dialog", { class: "locked", "aria-label": "Log in again" });
  const hint = `Restarting ${user.node} ends all sessions. Log in to continue where you left off.`;
  await new Promise((resolve) => {
    dialog.append(loginForm("", h("h2", {}, "Log in again"), hint, resolve));
    dialog.onclose = () => dialog.isConnected && dialog.showModal();
    document.body.prepend(dialog);
    dialog.showModal();
  });
  const now = await call("GET", "/whoami").catch(() => ({}));
  if (now.name !== user.name) await reloadPage();
  dialog.remove();
}
