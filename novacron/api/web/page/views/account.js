// One's own account: password, second factor and logins. Its buttons are for every role.

import { changePassword, recoveryCodeUse, removeSecondFactor, renewRecoveryCodes, setUpSecondFactor } from "../parts/account-forms.js";
import { call, get, path, user } from "../parts/api.js";
import { h, redraw } from "../parts/dom.js";
import { count, dateTime, formatRoles } from "../parts/format.js";
import { confirm, openOnce } from "../parts/forms.js";
import { table } from "../parts/table.js";
import { badge, button, card, facts, grid, heading, link, list, note, row } from "../parts/widgets.js";

const FEW_RECOVERY_CODES = 3;

/** A login that has expired meanwhile is as good as ended. */
const end = (login) => call("DELETE", path`/logins/${login.id}`).then(() => {}, (error) => error.status === 404 || Promise.reject(error));

const endLogin = (login) => confirm("End login", "End", `The login from ${login.address} ends, with its open consoles.`, () => end(login));

const endOthers = (others) =>
  confirm("End other logins", "End", `This ends ${count(others.length, "login")}, with their open consoles. You stay logged in here.`, async () => {
    for (const login of others) await end(login);
  });

const LOGIN_COLUMNS = [
  { title: "Client", value: (login) => (login.client === "browser" ? "Browser" : "Command line or program") },
  { title: "Address", value: (login) => login.address },
  { title: "Opened", minor: true, value: (login) => dateTime(login.created_at) },
  { title: "Expires", minor: true, value: (login) => dateTime(login.expires_at) },
  // Not an `end` column, which viewers would not see.
  { cell: (login) => (login.current ? "This session" : button("End", () => endLogin(login))) },
];

function loginsSection(logins) {
  const others = logins.filter((login) => !login.current);
  const tool = others.length > 0 && button("End other logins", () => endOthers(others));
  return h("section", { class: "view", key: "logins" }, row(h("h2", {}, "Logins"), tool), table(LOGIN_COLUMNS, logins, "No logins."));
}

function credentialCards(me, codesLeft, done) {
  const opener = (text, open, attributes) => button(text, () => openOnce(() => open(me, done)), attributes);
  const factor = me.has_totp
    ? [
        h("p", {}, badge("On", "enabled")),
        h("p", {}, "Logging in needs a code from your authenticator app."),
        row(opener("Replace second factor", setUpSecondFactor), opener("Remove second factor", removeSecondFactor)),
      ]
    : [
        h("p", {}, badge("Off", "warning")),
        h("p", {}, "Your password alone opens your account. Add a code from an authenticator app on your phone."),
        row(opener("Set up second factor", setUpSecondFactor, { class: "primary" })),
      ];
  return [
    card("Second factor", factor),
    me.source === "directory"
      ? card("Password", h("p", {}, "You log in with your password in the directory. Change it there."))
      : card("Password", h("p", {}, "If you forget it, an administrator can give you a temporary one."), row(opener("Change password", changePassword))),
    card(
      "Recovery codes",
      h("p", {}, badge(codesLeft ? `${codesLeft} left` : "None", codesLeft >= FEW_RECOVERY_CODES ? "ok" : "warning")),
      h("p", {}, recoveryCodeUse(me)),
      row(opener("New recovery codes", renewRecoveryCodes)),
    ),
  ];
}

const providerCard = (me) =>
  card("Password and second factor", h("p", {}, "You log in through an identity provider. Change your password and your second factor there."), facts({ Provider: me.issuer }));

const profileCard = (me) =>
  card(
    "User",
    facts({ Name: me.name, Roles: formatRoles(me), Groups: me.groups.length > 0 && list(me.groups), Added: dateTime(me.created_at) }),
    note(me.source === "provider" && "The groups are those of your last login."),
  );

const tokenCard = () =>
  card(
    "Token",
    facts({ ID: user.name, Roles: formatRoles(user), "Restricted to": !user.resources.includes("*") && list(user.resources) }),
    h(
      "p",
      {},
      "You are logged in with a token, which has no password, second factor or list of logins. ",
      user.cluster_role === "admin" ? ["For an account of your own, add yourself under ", link("Users", "users"), "."] : "For an account of your own, ask an administrator.",
    ),
  );

export default () => {
  let outcome = "";
  function done(sentence) {
    outcome = sentence;
    redraw();
  }
  return {
    title: "Account",
    async load() {
      if (user.kind !== "user") return {};
      const [account, { logins }] = await Promise.all([get("/account"), get(path`/logins?user=${user.name}`)]);
      return { me: account.user, codesLeft: account.recovery_codes_left, logins };
    },
    render: ({ me, codesLeft, logins }) => [
      heading("Account"),
      outcome && h("p", { class: "banner good", role: "status", key: "outcome" }, outcome),
      me ? [grid(profileCard(me), me.source === "provider" ? providerCard(me) : credentialCards(me, codesLeft, done)), loginsSection(logins)] : tokenCard(),
    ],
  };
};
