// The receivers of alerts, and whether the nodes can deliver to them.

import { call, get, getOptional, nodePrefix, path, post } from "./api.js";
import { missingNodeWarnings, nodeChoices } from "./cluster.js";
import { h } from "./dom.js";
import { dateTime, parseList, someOf } from "./format.js";
import { confirm, field, openForm, openOnce, pair, select, showResult, textOrFile } from "./forms.js";
import { administersCluster } from "./host-actions.js";
import { withTrial } from "./notices.js";
import { operatesCluster } from "./projects.js";
import { table } from "./table.js";
import { actionButton, badge, errorBanner, note, row } from "./widgets.js";

const KINDS = { webhook: "Webhook", mail: "Mail", alertmanager: "Alertmanager" };
const TLS_MODES = [["starttls", "STARTTLS, usual on port 587"], ["implicit", "TLS, usual on port 465"], ["off", "None"]];

const secretField = (label, name, more) => field(label, name, { type: "password", autocomplete: "new-password", ...more });

const httpFields = (placeholder) => [
  field("URL", "url", { required: true, placeholder, hint: "Stored encrypted. Only its host is shown again" }),
  secretField("Authorization", "authorization", { hint: "Optional: a bearer token, or the whole value of the header" }),
];

const FIELDS = {
  webhook: () => httpFields("https://chat.example.org/hooks/…"),
  alertmanager: () => httpFields("http://alertmanager.example.org:9093"),
  mail: () => [
    pair(field("SMTP server", "server", { required: true, placeholder: "mail.example.org:587" }), select("Encryption", "tls", TLS_MODES, "starttls")),
    field("Recipients", "to", { required: true, parse: parseList, hint: "Separated by commas" }),
    field("Sender", "sender", { hint: "Empty: novacron@ and the node's name" }),
    pair(field("User", "user", { placeholder: "No login" }), secretField("Password", "password", { verbatim: true })),
  ],
};

/** `replaced` is the stored receiver whose settings are entered anew; the node never returns its secrets. */
function openReceiverForm(stored, replaced) {
  const kind = replaced?.kind ?? "webhook";
  const settings = h("div", { class: "view" }, FIELDS[kind]());
  const onchange = ({ target }) => settings.replaceChildren(...FIELDS[target.value]());
  const authority = textOrFile("CA certificate", "server_ca", "Or its file", "In PEM, if the nodes do not trust the server's certificate");
  authority[0].querySelector("textarea").required = false;
  const fields = [
    h("p", {}, replaced ? "Enter all settings again, including the secrets." : "Every node sends its alerts to this receiver."),
    pair(field("Name", "name", { required: true, value: replaced?.name, readonly: Boolean(replaced) }), select("Kind", "kind", Object.entries(KINDS), kind, { onchange })),
    settings,
    h("details", {}, h("summary", {}, "Private CA"), authority),
  ];
  openForm(replaced ? `Replace ${replaced.name}` : "Add receiver", replaced ? "Replace" : "Add", fields, (request) => {
    // The node would replace it, and its secrets could not be got back.
    if (!replaced && stored.some(({ name }) => name.toLowerCase() === request.name?.toLowerCase())) {
      throw new Error(`A receiver named ${request.name} exists. Choose another name, or Replace beside that receiver.`);
    }
    return withTrial(`Receiver ${request.name}`, post("/alerts/receivers", request));
  });
}

const confirmRemoval = ({ name }) =>
  confirm(`Remove ${name}`, "Remove", "The receiver and its secrets are removed from all nodes. Alerts that it has not got are dropped.", () =>
    call("DELETE", path`/alerts/receivers/${name}`),
  );

const RESULT_COLUMNS = [
  { title: "Receiver", wraps: true, cell: (one) => [one.name ?? one.target, note(KINDS[one.kind])] },
  { title: "Result", long: true, cell: (one) => (one.error ? [badge("failed"), note(one.error)] : badge("delivered", "ok")) },
];

async function openTest(chosen) {
  const { nodes } = await get("/nodes");
  const fields = [
    h("p", {}, "Sends a test alert to every receiver. Each node delivers its own alerts, so the result holds for the chosen node."),
    select("From node", "node", nodeChoices(nodes), chosen ?? nodes[0].node_id),
  ];
  openForm("Send test alert", "Send", fields, async ({ node }) => {
    const { receivers } = await post(`${nodePrefix(node)}/alerts/test`);
    showResult(`Test alert from ${nodes.find((one) => one.node_id === node).name}`, table(RESULT_COLUMNS, receivers));
  });
}

function delivery({ states }) {
  const failures = Map.groupBy(states.filter((one) => one.error), (one) => one.error);
  if (failures.size) return [badge("failed"), [...failures].map(([error, on]) => note(`${someOf(on.map((one) => one.node))}: ${error}`))];
  const times = states.filter((one) => one.sent_at).map((one) => one.sent_at);
  return times.length ? [badge("delivered", "ok"), note(dateTime(Math.max(...times)))] : "Nothing sent yet";
}

/** Join the stored receivers, and those in a node's own configuration, with each node's delivery state. */
function receiverRows(stored, states) {
  const configured = Map.groupBy(states.filter((one) => !one.name), ({ kind, target }) => `${kind} ${target}`);
  return [
    ...stored.map((one) => ({ ...one, states: states.filter(({ name }) => name === one.name) })),
    ...[...configured].map(([id, on]) => ({ id, kind: on[0].kind, server: on[0].target, to: [], states: on })),
  ];
}

const columnsFor = (stored) => [
  { title: "Receiver", wraps: true, cell: ({ name, states }) => name ?? note(`In the configuration of ${someOf(states.map((one) => one.node))}`) },
  { title: "Kind", value: (one) => KINDS[one.kind] },
  { title: "Server", wraps: true, cell: (one) => [one.server, note(someOf(one.to))] },
  { title: "Last delivery", long: true, cell: delivery },
  {
    end: true,
    cell: (one) => one.name && administersCluster() && [actionButton("Replace", () => openReceiverForm(stored, one)), actionButton("Remove", () => confirmRemoval(one))],
  },
];

export async function loadReceivers() {
  const [{ receivers: stored = [], error }, { receivers: states, missing_nodes: missing }] = await Promise.all([getOptional("/alerts/receivers"), get("/cluster/alerts")]);
  return { stored, error, states, missing };
}

/** Render the receivers with the deliveries of all nodes, or of the node with the ID `only`. */
export function receivers({ stored, error, states, missing }, only) {
  const ofNode = (rows) => rows.filter((one) => !only || one.node_id === only);
  const rows = receiverRows(stored, ofNode(states));
  return [
    row(
      administersCluster() && actionButton("Add receiver", () => openReceiverForm(stored), "primary"),
      operatesCluster() && rows.length > 0 && actionButton("Send test alert", () => openOnce(() => openTest(only))),
    ),
    missingNodeWarnings(ofNode(missing), "deliveries"),
    error && errorBanner(error),
    (!error || rows.length > 0) && table(columnsFor(stored), rows, "No receivers, so nobody is notified of alerts."),
  ];
}
