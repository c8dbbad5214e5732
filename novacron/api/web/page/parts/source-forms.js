// Dialogs that add, edit and remove a source: another hypervisor whose VMs can be imported.

import { call, path, post } from "./api.js";
import { h, update } from "./dom.js";
import { checkbox, field, openForm, pair, select, STAY_OPEN, textOrFile } from "./forms.js";
import { withTrial } from "./notices.js";
import { facts, note } from "./widgets.js";

export const KINDS = { libvirt: "libvirt", proxmox: "Proxmox VE (preview)", esxi: "ESXi (preview)" };

export const sourceAddress = ({ user, host, port }) => `${user}@${host.includes(":") ? `[${host}]` : host}${port === 22 ? "" : `:${port}`}`;

const addressField = (value) => field("Address", "address", { value, required: true, hint: "USER@HOST, or USER@HOST:PORT. Every node that imports must reach it by SSH" });

/** Render the choice of credentials, with the fields of the chosen kind below it. */
function credentialFields(...more) {
  const details = h("div", { class: "view" });
  const detailsOf = {
    private_key: () => textOrFile("Private key", "private_key", "Key file", "Without a passphrase"),
    password: () => field("Password", "password", { type: "password", required: true, verbatim: true, autocomplete: "new-password" }),
  };
  const choices = [...more, ["generate", "A key that the cluster generates"], ["private_key", "Your own private key"], ["password", "The user's password"]];
  const onchange = ({ target }) => details.replaceChildren(...[detailsOf[target.value]?.() ?? []].flat());
  return [select("Credentials", "credentials", choices, choices[0][0], { onchange, hint: "They are stored encrypted" }), details];
}

function fingerprintCommand({ host_key }, kind) {
  const algorithm = /^(?:ssh-)?(ed25519|ecdsa|rsa)/.exec(host_key)?.[1] ?? "TYPE";
  return `${kind === "esxi" ? "/usr/lib/vmware/openssh/bin/" : ""}ssh-keygen -lf /etc/ssh/ssh_host_${algorithm}_key.pub`;
}

/**
 * Open a form that shows the host key at its address, and calls `submit(values)` with that `host_key` only once it is confirmed.
 * `needsKey(values)` may say that the pinned key stays.
 */
function openConfirmingForm(title, verb, fields, { kind, needsKey = () => true, submit }) {
  const box = h("div", { class: "view plan", role: "group", "aria-label": "Host key", tabindex: -1 });
  let shown = null;

  async function proceed({ confirmed, ...values }, signal) {
    if (!needsKey(values)) return submit(values);
    if (confirmed && shown?.address === values.address) return submit({ ...values, host_key: shown.host_key });
    const found = await post("/source-host-keys", { address: values.address });
    if (signal.aborted || form.elements.address.value.trim() !== values.address) return STAY_OPEN;
    shown = { ...found, address: values.address };
    update(box, [
      facts({ Host: found.host, "Host key": h("code", {}, found.fingerprint) }),
      h("p", {}, "Compare it with the output of this command on that host. If the two differ, another host may be answering."),
      h("pre", {}, fingerprintCommand(found, kind ?? values.kind)),
      field("The fingerprints are the same", "confirmed", { type: "checkbox", required: true }),
    ]);
    submitButton.textContent = verb;
    box.focus();
    return STAY_OPEN;
  }

  const { form, submitButton } = openForm(title, "Continue", [fields, box], proceed);
  form.addEventListener("input", ({ target }) => {
    if (!["address", "kind", "new_host_key"].includes(target.name)) return;
    shown = null;
    box.replaceChildren();
    submitButton.textContent = "Continue";
  });
}

export function addSource() {
  const name = field("Name", "name", { required: true, hint: "Letters, digits, hyphens and dots" });
  const fields = [pair(name, select("Hypervisor", "kind", Object.entries(KINDS), "libvirt")), addressField(), credentialFields()];
  openConfirmingForm("Add source", "Add", fields, {
    async submit({ credentials, ...request }) {
      const source = await withTrial("Add source", post("/sources", request));
      location.hash = path`/sources/${source.name}`;
    },
  });
}

/** Open the dialog that edits `source`, and call `changed` afterwards. */
export function editSource(source, changed) {
  const fields = [addressField(sourceAddress(source)), checkbox("The host has a new host key", "new_host_key"), credentialFields(["keep", "Unchanged"])];
  openConfirmingForm(`Edit ${source.name}`, "Save", fields, {
    kind: source.kind,
    needsKey: (values) => values.new_host_key,
    async submit({ credentials, new_host_key, ...request }) {
      await withTrial(`Source ${source.name}`, call("PATCH", path`/sources/${source.name}`, { ...request, generate_key: credentials === "generate" }));
      changed();
    },
  });
}

export function removeSource(source) {
  const fields = [
    h("p", {}, "The cluster forgets the source and its credentials. Its VMs stay as they are."),
    note(source.public_key && `Afterwards, delete the cluster's key from ${source.authorized_keys_file} there.`),
    source.imports.length > 0 && checkbox("The host is gone: give up letting its VMs start again", "force"),
  ];
  async function remove({ force = false }) {
    await call("DELETE", path`/sources/${source.name}?force=${force}`);
    location.hash = "/sources";
  }
  openForm(`Remove ${source.name}`, "Remove", fields, remove, "danger");
}
