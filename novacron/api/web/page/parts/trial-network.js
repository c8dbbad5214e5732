// What the guest of a trial has made of its NICs. Names and addresses come from the guest.

import { h } from "./dom.js";
import { facts, note, warning } from "./widgets.js";

// In a string, `facts` would turn what looks like a command into advice.
const plain = (text) => h("span", {}, text);

function describe(nic) {
  const origin = nic.addresses_from === "frames" ? " (seen in its frames)" : "";
  const found = [nic.addresses.length > 0 && nic.addresses.join(", ") + origin, nic.asks_dhcp && "asks by DHCP, which nothing answers in a trial"].filter(Boolean);
  return `${nic.guest_name ?? "Name unknown"}: ${found.join("; ") || (nic.guest_name ? "no address" : "no address seen")}`;
}

/** Render the names and addresses that the guest of a trial has come up with. */
export function trialNetwork({ nics, other_interfaces: others, agent, settled }) {
  return h(
    "div",
    { key: "trial-network" },
    facts({
      ...Object.fromEntries(nics.map((nic) => [`${nic.name} (${nic.mac})`, plain(describe(nic))])),
      "Other interfaces": others.length > 0 && plain(others.map((one) => `${one.guest_name}: ${one.addresses.join(", ")}`).join("; ")),
    }),
    nics.filter((nic) => nic.warning).map((nic) => warning(`${nic.name}: ${nic.warning}`)),
    !agent && note("No guest agent has answered, and only that tells the names."),
    !settled && note("The guest may still be starting."),
  );
}
