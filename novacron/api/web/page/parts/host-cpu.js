// The CPU that new VMs get by default, and its cap.

import { post } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { field, openForm } from "./forms.js";
import { administersCluster } from "./host-actions.js";
import { actionButton, card, errorBanner, row, warning } from "./widgets.js";

function openCap(cap) {
  const hint = "x86-64-v2, x86-64-v3, x86-64-v4, or a QEMU model such as EPYC-Rome. Empty: no cap. Existing VMs keep their CPU";
  openForm("Default CPU", "Save", field("Cap", "cap", { value: cap, hint, blank: "" }), (request) => post("/cluster/cpu", request));
}

const describe = ({ level, cpu_flags: flags, cap }) =>
  `New VMs get ${level}${flags.length ? ` with ${count(flags.length, "further flag")}` : ""}, ${cap ? `within the cap ${cap}` : "which is what all hosts share"}.`;

/** Render a response of /cluster/cpu. */
export const defaultCpuCard = (cpu) =>
  card(
    "Default CPU",
    cpu.error ? errorBanner(cpu.error) : h("p", {}, describe(cpu)),
    cpu.warning && warning(cpu.warning),
    !cpu.error && administersCluster() && row(actionButton("Set CPU cap", () => openCap(cpu.cap))),
  );
