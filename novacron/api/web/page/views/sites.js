// The paired sites, the protections, and the copies that this site sends and holds.

import { get, getOptional, user } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bitRate, bytes, dateTime, duration } from "../parts/format.js";
import { openOnce } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { addSite, editSite, joinSite, revokeSite } from "../parts/site-pairing-forms.js";
import { editProtection, formatCoverage, formatKeep, formatMap, removeProtection } from "../parts/site-protection-forms.js";
import { discardCopy, promoteCopies, switchVms, testCopies } from "../parts/site-recovery-forms.js";
import { copyAge, copyBadge, copyLink, copyRemark, copyState, keepsUp, lastRound, linkRate, pairingBadge, siteLink } from "../parts/site-status.js";
import { Listing, table } from "../parts/table.js";
import { card, errorBanner, heading, note, row, usageBar, warning } from "../parts/widgets.js";

const block = (name, title, tools, ...content) => h("section", { key: name, id: `site-${name}`, class: "view" }, row(h("h2", {}, title), tools), content);
const remark = (what, text) => note(text && `${what}: ${text}`);
const forAdmins = (...columns) => (user.role === "admin" ? columns : []);

function storage({ used_bytes: used, storage_bytes: granted }) {
  if (granted) return usageBar(used, granted, "granted", bytes);
  return used ? `${bytes(used)}, none granted` : "None granted";
}

const pairingRemark = ({ state, why, pairing }) =>
  state === "paired" ? why || pairing?.listener_problem : state === "invited" && pairing && `Its token expires on ${dateTime(pairing.token_expires_at)}`;

const pairingColumns = () => [
  { title: "Site", cell: (site) => siteLink(site.name) },
  { title: "Link", long: true, cell: (site) => [pairingBadge(site), note(pairingRemark(site))] },
  ...forAdmins(
    { title: "Round trip", minor: true, cell: ({ pairing }) => duration(pairing?.reachable ? pairing.round_trip_seconds : null) },
    { title: "Bandwidth", minor: true, cell: ({ pairing }) => linkRate(pairing?.bandwidth?.median_bps) },
  ),
  { title: "Storage here", cell: storage },
  ...forAdmins({
    end: true,
    cell: ({ pairing }) => pairing && pairing.state !== "revoked" && [adminButton("Edit", () => editSite(pairing)), adminButton("Revoke", () => revokeSite(pairing))],
  }),
];

const protectionColumns = (status) => [
  { title: "Protection", cell: (one) => [one.name, note(`to ${one.site}`)] },
  {
    title: "Covers",
    long: true,
    cell: (one) => [
      formatCoverage(one),
      remark("Deleted", one.deleted_vms.join(", ")),
      remark("Pools", formatMap(one.pool_map)),
      remark("Networks", formatMap(one.network_map)),
    ],
  },
  { title: "Rounds", cell: (one) => [`Every ${duration(one.every_seconds)}`, note(`Keeps: ${formatKeep(one)}`)] },
  { title: "Limit", minor: true, cell: (one) => (one.limit_bits_per_second ? bitRate(one.limit_bits_per_second) : "None") },
  { title: "Keeps up", cell: keepsUp },
  ...forAdmins({ end: true, cell: (one) => [adminButton("Edit", () => editProtection(status, one)), adminButton("Remove", () => removeProtection(one))] }),
];

// A VM has a row for each site.
function copyRows(copies) {
  const ids = new Map();
  for (const { name, id } of copies) ids.set(name, (ids.get(name) ?? new Set()).add(id));
  return copies.map((copy) => ({ id: `${copy.site} ${copy.id}`, copy: { ...copy, hasNamesake: ids.get(copy.name).size > 1 } }));
}

const ofCopy = ({ value, cell, ...column }) => ({ ...column, value: value && (({ copy }) => value(copy)), cell: cell && (({ copy }) => cell(copy)) });

const copyColumns = (side, ...more) =>
  [
    { title: "VM", value: (copy) => copy.name, cell: (copy) => [copyLink(copy.name, copy, side), note(copy.hasNamesake && copy.id.slice(0, 8))] },
    { title: side === "sent" ? "To" : "From", value: (copy) => copy.site },
    { title: "State", long: true, value: copyState, cell: (copy) => [copyBadge(copy), note(copyRemark(copy))] },
    { title: "Age", value: (copy) => copy.age_seconds ?? Infinity, cell: copyAge },
    ...more,
  ].map(ofCopy);

const sentColumns = () =>
  copyColumns(
    "sent",
    { title: "Protection", minor: true, value: (copy) => copy.protection },
    { title: "Last round", minor: true, value: (copy) => copy.sent_bytes, cell: lastRound },
    ...forAdmins({ end: true, cell: (copy) => copy.state !== "standby" && adminButton("Switch", () => switchVms({ copy })) }),
  );

const heldColumns = () =>
  copyColumns(
    "held",
    { title: "Rounds", minor: true, value: (copy) => copy.rounds },
    { title: "Used", minor: true, figures: true, value: (copy) => copy.used_bytes, cell: (copy) => [bytes(copy.used_bytes), note(`${copy.pool} on ${copy.holder}`)] },
    { title: "Tags", unlisted: true, value: (copy) => copy.tags.join(" ") },
    ...forAdmins({
      end: true,
      cell: (copy) => [
        copy.rounds > 0 && [adminButton("Test", () => openOnce(() => testCopies({ copy }))), adminButton("Promote", () => openOnce(() => promoteCopies({ copy })))],
        adminButton("Discard", () => discardCopy(copy)),
      ],
    }),
  );

const AWAY_COLUMNS = [
  { title: "VM", value: (vm) => vm.name },
  { title: "Site", value: (vm) => vm.site },
];

const introduction = () =>
  card(
    "No site is paired",
    h("p", {}, "A site is another cluster, or a single node. Paired with this one, it keeps copies of your VMs and can run them if this site is lost."),
    user.role === "admin"
      ? h(
          "ol",
          {},
          h("li", {}, "At the site that the other can reach, choose Add site. It shows a token."),
          h("li", {}, "At the other site, choose Join site and paste the token."),
          h("li", {}, "At the site that runs the VMs, choose Protect VMs."),
        )
      : h("p", {}, "An administrator can pair one."),
  );

function summary({ ok, problems, protections, sent, held }) {
  const copies = [...sent, ...held];
  const tally = (state, text) => {
    const found = copies.filter((copy) => copy.state === state).length;
    return found > 0 && warning(`${found} of ${copies.length} ${copies.length > 1 ? "copies" : "copy"} ${found > 1 ? "are" : "is"} ${text}.`);
  };
  return [
    tally("late", "overdue"),
    tally("failing", "failing"),
    copies.some((copy) => copy.lacks_grant) && warning("Not every copy can be promoted, because a grant is lacking."),
    protections.map((one) => one.problem && warning(`Protection ${one.name} cannot keep its interval: ${one.problem}`)),
    problems.map((text) => warning(text)),
    ok && copies.length > 0 && copies.every((copy) => copy.state === "ok") && h("p", { class: "banner good" }, "Every copy is current."),
  ];
}

// What needs attention must not be on a later page.
const isTroubled = ({ state }) => state === "late" || state === "failing";
const troubledFirst = (copies) => copies.toSorted((a, b) => isTroubled(b) - isTroubled(a));

export default () => {
  const sentListing = new Listing("sent-copies", sentColumns());
  const heldListing = new Listing("held-copies", heldColumns(), null, { prefix: "held" });
  const awayListing = new Listing("vms-away", AWAY_COLUMNS, "VM", { prefix: "away" });

  function content(status, pairings) {
    const { sites, protections, sent, held, away } = status;
    const rows = sites.map((site) => ({ ...site, pairing: pairings.sites?.find((one) => one.name === site.name) }));
    const isPaired = sites.some((site) => site.state === "paired");
    const heldTools = [adminButton("Test copies", () => testCopies({ held })), adminButton("Promote copies", () => promoteCopies({ held }))];
    return [
      h("div", { key: "summary", class: "view" }, pairings.error && errorBanner(pairings.error), summary(status)),
      block("pairings", "Pairings", null, table(pairingColumns(), rows)),
      sent.length > 0 &&
        block("sent", "Copies at other sites", adminButton("Switch VMs", () => switchVms({ sent })), sentListing.render(copyRows(troubledFirst(sent)))),
      held.length > 0 && block("held", "Copies held here", heldTools, heldListing.render(copyRows(troubledFirst(held)))),
      away.length > 0 && block("away", "VMs that another site has taken over", null, awayListing.render(away)),
      block(
        "protections",
        "Protections",
        isPaired && adminButton("Protect VMs", () => editProtection(status)),
        table(
          protectionColumns(status),
          protections.map((one) => ({ ...one, id: `${one.site} ${one.name}` })),
          "No VM of this site is protected. A protection copies VMs to a paired site at an interval.",
        ),
      ),
    ];
  }

  return {
    title: "Sites",
    // Only administrators may read the pairings.
    load: () => Promise.all([get("/site-status"), user.role === "admin" ? getOptional("/sites") : {}]),
    render: ([status, pairings]) => [
      heading(["Sites", note("of all projects")], adminButton("Add site", () => addSite(), "primary"), adminButton("Join site", () => joinSite())),
      status.sites.length ? content(status, pairings) : [status.problems.map((text) => warning(text)), introduction()],
    ],
  };
};
