// Dialogs on the whole cluster: adding a host, rebalancing, the shutdown, and the cluster backup.

import { post } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { h } from "./dom.js";
import { count, dateTime, parseInterval, someOf } from "./format.js";
import { checkbox, field, openForm, select, showResult } from "./forms.js";
import { copyField } from "./host-commands.js";
import { rebalancePlan, shutdownPlan } from "./host-plans.js";
import { manualLink } from "./manual.js";
import { openNotification, waitForTask } from "./notices.js";
import { fullReport } from "./task-reports.js";
import { note, warning } from "./widgets.js";

const TOKEN_LIFETIMES = [["600", "10 minutes"], ["3600", "1 hour"], ["86400", "1 day"]];

// The token is pasted, so that it reaches neither the shell's history nor the list of processes.
const JOIN_COMMAND = "sudo novacron cluster join --token-file -";

export function openAddHost() {
  const fields = [
    h("p", {}, "First ", manualLink("guide/install.html", "install NovaCron"), " on the new host. You then get a command to run there, and a token that admits it once."),
    field("Name", "node_name", { required: true, maxlength: 63, hint: "The new node's name: letters, digits, hyphens and dots" }),
    select("Token is valid for", "ttl", TOKEN_LIFETIMES, "600", { parse: Number }),
  ];
  openForm("Add host", "Create join token", fields, async (request) => {
    const { token, node_name: name, expires } = await post("/join-tokens", { ...request, with_addresses: true });
    showResult(`Join ${name}`, [
      copyField(`1. Run this on ${name}`, JOIN_COMMAND, { rows: 2, verb: "Copy command" }),
      copyField("2. Paste this token when it asks", token, { rows: 5, verb: "Copy token" }),
      warning(`The token works once, until ${dateTime(Date.parse(expires) / 1000)}. It will not be shown again.`),
      note("The node appears under Hosts once it has joined."),
    ]);
  });
}

export function openRebalance() {
  const fields = [
    h("p", {}, "Migrates VMs, one at a time, off overloaded nodes, and separates VMs that must not share a node."),
    checkbox("Spread VMs evenly, even if no node is overloaded", "even"),
  ];
  openCheckedForm("Rebalance", "Rebalance", fields, {
    async check(request) {
      const plan = await post("/cluster/rebalance/plan", request);
      const emptyText = request.even ? "No migration would improve the balance." : "No migration would improve the balance of overloaded nodes. To even out all nodes, choose Spread VMs evenly.";
      return { content: rebalancePlan(plan, emptyText), isReady: plan.moves.length > 0 };
    },
    submit: (request) => post("/cluster/rebalance", request),
  });
}

export function openShutdown() {
  const fields = [
    h("p", {}, "Shuts down all guests in their order, then stops all nodes, and with them this page. The hosts stay on. To start the cluster again, reboot its hosts."),
    field("Time for each guest", "timeout", { placeholder: "The node's default", parse: parseInterval, hint: "For example 90s or 5m" }),
    checkbox("Power off guests that do not shut down in time", "force"),
    checkbox("Leave out nodes that cannot take part", "skip_unreachable"),
  ];
  openCheckedForm("Shut down cluster", "Shut down", fields, {
    className: "danger",
    async check({ skip_unreachable }) {
      const plan = await post("/cluster/shutdown/plan", {});
      const isReady = skip_unreachable || !plan.unreachable.length;
      return { content: [shutdownPlan(plan), !isReady && warning("Start the nodes that cannot take part, or choose to leave them out.")], isReady };
    },
    async submit(request) {
      const response = await post("/cluster/shutdown", request);
      // No node will be left to ask for the result. The task's notification reports any failure.
      const show = (task) => task.state === "done" && showResult("Cluster shutdown", fullReport(task));
      waitForTask(response.task).then(show, () => {});
      return response;
    },
  });
}

export function cancelShutdown() {
  const meaning = h("p", {}, "Ends an unfinished shutdown of the cluster. Every node that still runs starts its VMs again.");
  openForm("Cancel shutdown", "Start VMs again", meaning, async () => {
    const { nodes, unreachable } = await post("/cluster/shutdown/cancel", {});
    showResult("Cancel shutdown", [
      h("p", {}, nodes.length ? `Cancelled the shutdown on ${someOf(nodes)}. Their VMs start again.` : "No node that responds is shutting down."),
      unreachable.map(({ node, why }) => warning(`${node} starts its VMs when the node is started: ${why}`)),
    ]);
  });
}

/** Fetch all parts before saving any, so that a failure leaves no incomplete file. */
export async function downloadClusterBackup() {
  const parts = [];
  let [part, offset] = [await post("/cluster/backup", {}), 0];
  for (;;) {
    parts.push(Uint8Array.from(atob(part.data), (one) => one.charCodeAt(0)));
    offset += parts.at(-1).length;
    if (offset >= part.size_bytes) break;
    if (!part.data) throw new Error(`The backup is incomplete: the node sent ${offset} of ${part.size_bytes} bytes. Try again.`);
    part = await post("/cluster/backup", { id: part.id, offset });
  }
  const name = `cluster-${new Date().toISOString().slice(0, 10)}.backup`;
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  const lacking = (part.lacking ?? []).map((note) => note.text).join("; ");
  const rest = lacking && ` It holds no secrets, so it lacks: ${lacking}. A restore names the commands that add them again.`;
  openNotification("Cluster backup")("done", `${name} has ${count(part.records, "record")}.${rest}`);
}
