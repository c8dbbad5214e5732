// Trades a token for the cookie. The token is sent once, in a header, and kept nowhere.

import { call } from "../parts/api.js";
import { h, update } from "../parts/dom.js";
import { brand } from "../parts/navigation.js";
import { note, problem } from "../parts/widgets.js";

/** Returns once the user is logged in. */
export function logIn(main) {
  const input = h("input", { type: "password", required: true, autocomplete: "current-password" });
  const complaint = h("div", {});
  return new Promise((resolve) => {
    async function onsubmit(event) {
      event.preventDefault();
      try {
        const token = input.value.trim().replace(/^Bearer\s+/i, "");
        if (!/^[!-~]+$/.test(token)) throw new Error("This is no token: it has spaces or special characters");
        await call("POST", "/session", undefined, { authorization: `Bearer ${token}` });
        main.replaceChildren();
        resolve();
      } catch (error) {
        update(complaint, problem(error));
        input.select();
      }
    }

    const form = h(
      "form",
      { class: "card login", onsubmit },
      h("h1", {}, brand()),
      h("label", {}, h("span", {}, "Token"), input),
      note(["The first one is in ", h("code", {}, "secrets/admin.token"), " in the node's data directory."]),
      complaint,
      h("button", { class: "primary" }, "Log in"),
    );
    main.replaceChildren(form);
    input.focus();
  });
}
