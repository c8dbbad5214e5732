// Dialogs that add, edit, reset and remove a user.

import { call, path, post, user } from "./api.js";
import { createdTokenFields, reportUnrevoked } from "./created-tokens.js";
import { checkBeforeSending, newPasswordFields, newTotpSecret, totpUri } from "./credentials.js";
import { h } from "./dom.js";
import { checkbox, field, openForm, select, showResult } from "./forms.js";
import { sendUnlessLastAdministrator } from "./last-administrator.js";
import { CLUSTER_ROLES } from "./roles.js";
import { showSecret } from "./secrets.js";
import { warning } from "./widgets.js";

const NEW_KEY = "A new key, which you hand over";
const NO_ROLE = "None: only roles in projects";

export const isSelf = ({ name }) => user.kind === "user" && user.name === name;
const changedSelf = (changes) => ({ user: (one) => (isSelf(one) ? { ...one, ...changes } : one) });

/** Send a user's new credentials through `send`. `totp` is "new", "none" or absent. */
async function sendCredentials(send, { repeated, totp, temporary, ...request }) {
  checkBeforeSending(request.password, repeated);
  const totp_secret = totp && (totp === "new" ? newTotpSecret() : "");
  // Release b6d326f0 refuses the field even if it is false.
  const { user: changed, recovery_codes } = await send({ ...request, totp_secret, temporary: (temporary && Boolean(request.password)) || undefined });
  // Without a key to hand over, the user gets recovery codes of their own under Account.
  if (!totp_secret) return;
  const lines = [`Key: ${totp_secret}`, totpUri(changed.name, totp_secret), "", "Recovery codes:", ...recovery_codes];
  showSecret(`Secrets of ${changed.name}`, lines.join("\n"), { rows: lines.length + 2, hint: `${changed.name} adds the key to an authenticator app. Each recovery code works once` });
}

export function addUser() {
  const fields = [
    field("Name", "name", { required: true, hint: "Letters, digits and . _ @ + -" }),
    newPasswordFields("Password", "password", true),
    checkbox("Temporary: the user must replace it at the first login", "temporary", true),
    select("Role in the cluster", "role", [["", NO_ROLE], ...CLUSTER_ROLES]),
    select("Second factor", "totp", [["", "The user sets it up under Account"], ["new", NEW_KEY]]),
  ];
  openForm("Add user", "Add", fields, (values) => sendCredentials((request) => post("/users", request), values));
}

/** After a change to a user, name the others who may be the same person. */
function reportNamesakes({ name, namesakes }) {
  if (!namesakes?.length) return;
  const facts = namesakes.map((one) => warning(`The user ${one.name} may be the same person, and ${one.disabled ? "is disabled" : "still has access"}.`));
  showResult(`${name} may have another user`, facts);
}

export function editUser(one) {
  const fields = [
    isSelf(one) && warning("You are logged in as this user, and can lock yourself out."),
    select("Role in the cluster", "role", [["none", NO_ROLE], ...CLUSTER_ROLES], one.role, { hint: one.source !== "local" && "A group can give a higher role" }),
    checkbox("Disabled: end and refuse the user's logins", "disabled", one.disabled),
  ];
  openForm(`Edit ${one.name}`, "Save", fields, (request) => {
    const send = async () => reportNamesakes(await call("PATCH", path`/users/${one.name}`, request));
    return isSelf(one) ? sendUnlessLastAdministrator("Save", changedSelf(request), send) : send();
  });
}

export function resetUser(one) {
  const isLocal = one.source === "local";
  const fields = [
    h("p", {}, `This ends all logins of ${one.name}. ${isLocal ? "Empty fields keep the password." : "The password stays that in the directory."}`),
    isLocal && newPasswordFields("New password", "password", false),
    isLocal && checkbox("Temporary: the user must replace it at the next login", "temporary", true),
    select("Second factor", "totp", [["", "Unchanged"], ["none", "None: the user sets up a new one under Account"], ["new", NEW_KEY]]),
  ];
  openForm(`Reset ${one.name}`, "Reset", fields, (values) => sendCredentials((request) => post(path`/users/${one.name}/reset`, request), values));
}

export async function removeUser(one) {
  const consequence = [
    "The user's roles, logins, open consoles and project tokens end.",
    one.source !== "local" && " They can log in again while one of their groups has a role; disable them to prevent that.",
    isSelf(one) && " You are logged in as this user, and will be logged out.",
  ];
  async function remove({ revoke_tokens }) {
    const removed = await call("DELETE", path`/users/${one.name}` + (revoke_tokens ? "?revoke_tokens=true" : ""));
    if (revoke_tokens) reportUnrevoked(removed);
    reportNamesakes(removed);
  }
  const submit = (values) => (isSelf(one) ? sendUnlessLastAdministrator("Remove", changedSelf({ disabled: true }), () => remove(values)) : remove(values));
  openForm(`Remove ${one.name}`, "Remove", [h("p", {}, consequence), await createdTokenFields(one.name)], submit, "danger");
}
