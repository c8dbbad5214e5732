// Detail view of a pairing, or of one copy with its rounds.

import { get, getOptional, path, user } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes, dateTime, duration } from "../parts/format.js";
import { openOnce } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { addSite, editSite, joinSite, revokeSite, sitePath } from "../parts/site-pairing-forms.js";
import { sendRound } from "../parts/site-protection-forms.js";
import { discardCopy, promoteCopies, switchVms, testCopies } from "../parts/site-recovery-forms.js";
import { copyAge, copyBadge, copyRemark, copyRoute, formatClock, lastRound, linkRate, pairingBadge, siteLink } from "../parts/site-status.js";
import { Listing, table } from "../parts/table.js";
import { badge, card, empty, errorBanner, facts, filesLink, grid, heading, link, list, note, warning } from "../parts/widgets.js";

const loadStatus = (site) => get(path`/site-status?site=${site}`);
const listed = (names, none) => (names.length ? list(names) : none);

const grantFacts = (grants) =>
  facts({
    Storage: grants.storage_bytes ? bytes(grants.storage_bytes) : "None",
    Pools: listed(grants.pools, "The default pool"),
    Projects: listed(grants.projects, "None"),
    Networks: listed(grants.networks, "None"),
    "Start VMs": grants.may_start ? "Yes" : "No",
    "Minimum history": grants.min_history_seconds ? duration(grants.min_history_seconds) : "None",
  });

const linkFacts = (site) => ({
  "Round trip": site.reachable && duration(site.round_trip_seconds),
  Bandwidth: site.bandwidth ? [linkRate(site.bandwidth.median_bps), note("Predicted")] : "Not measured yet",
  "Relayed by": site.through,
  "Last contact": !site.reachable && site.last_contact_at && dateTime(site.last_contact_at),
  Dials: site.addresses.length > 0 && site.addresses.map(({ address, problem }) => h("div", {}, address, note(problem))),
  "Listens on": site.listener_problem || site.listener,
  "Token expires": site.token_expires_at && dateTime(site.token_expires_at),
  Paired: site.paired_at && dateTime(site.paired_at),
  Revoked: site.revoked_at && dateTime(site.revoked_at),
  "Its CA": site.authorities.map((hash) => hash.slice(0, 16)).join(", "),
});

const NODE_COLUMNS = [
  { title: "Node", long: true, value: (node) => node.name },
  { title: "State", cell: (node) => badge(node.up ? "up" : "down") },
];

const pairingButtons = (pairing) => [
  pairing.state !== "revoked" && adminButton("Edit", () => editSite(pairing)),
  adminButton("New token", () => addSite(pairing)),
  adminButton("Join again", () => joinSite(pairing)),
  pairing.state !== "revoked" && adminButton("Revoke", () => revokeSite(pairing)),
];

const pairingView = (name) => ({
  title: `Site ${name}`,
  load: () => Promise.all([loadStatus(name), user.role === "admin" && get(sitePath(name))]),
  render: ([{ sites: [site], problems }, pairing]) => [
    heading([`Site ${site.name}`, pairingBadge(site)], pairing && pairingButtons(pairing)),
    [site.state === "paired" && site.why, ...problems].map((text) => text && warning(text)),
    grid(
      card("Pairing", facts({ "Its copies here": bytes(site.used_bytes), "Its clock": formatClock(site.clock_offset_seconds), ...(pairing && linkFacts(pairing)) })),
      pairing && [
        card("Its nodes", table(NODE_COLUMNS, pairing.nodes, "Not known until the sites are connected.")),
        card("What it may do here", grantFacts(pairing.grants)),
        card("What this site may do there", pairing.granted ? grantFacts(pairing.granted) : empty("Not known until the sites are connected.")),
      ],
    ),
  ],
});

const copyFacts = (copy, isHeld) =>
  facts({
    [isHeld ? "From site" : "At site"]: siteLink(copy.site),
    VM: !isHeld && link(copy.name, "machines", copy.id),
    Age: [copyAge(copy), note(copy.copied_at && `It holds the VM as of ${dateTime(copy.copied_at)}`)],
    Interval: duration(copy.every_seconds),
    Protection: copy.protection,
    "Last round": !isHeld && lastRound(copy),
    Tags: copy.tags?.join(", "),
    Holder: copy.holder,
    Used: isHeld && `${bytes(copy.used_bytes)} in pool ${copy.pool}`,
  });

const recoveryButtons = (subject) => [
  filesLink("copy", subject.copy.site, subject.copy.id, subject.round?.received_at ?? "latest"),
  adminButton("Test", () => openOnce(() => testCopies(subject))),
  adminButton("Promote", () => openOnce(() => promoteCopies(subject))),
];

const ROUND_COLUMNS = [
  { title: "Received", value: ({ round }) => round.received_at, cell: ({ round }) => dateTime(round.received_at) },
  { title: "Time", unlisted: true, value: ({ round }) => dateTime(round.received_at) },
  { title: "Taken, by the sender's clock", minor: true, value: ({ round }) => round.taken_at, cell: ({ round }) => dateTime(round.taken_at) },
  { title: "Changed", value: ({ round }) => round.changed_bytes, cell: ({ round }) => [bytes(round.changed_bytes), note(round.frozen && "File systems frozen")] },
  { end: true, cell: (subject) => subject.isHeld && recoveryButtons(subject) },
];

async function loadRounds(copy, isHeld) {
  const found = await getOptional(copyRoute(copy, "/rounds"));
  // The node prefers a copy that it holds, such as the one that a switch has left.
  return found.held_here && !isHeld ? { elsewhere: "This site holds an earlier copy of the VM too" } : found;
}

function copyView(site, side, id) {
  const isHeld = side === "held";
  const listing = new Listing("rounds", ROUND_COLUMNS);
  let history = {};
  return {
    title: "Copy",
    async load() {
      const { sites, sent, held } = await loadStatus(site);
      const copy = (isHeld ? held : sent).find((one) => one.id === id);
      if (!copy) return {};
      this.title = `Copy of ${copy.name}`;
      // The rounds of a sent copy are asked of the other site, so only when they may have changed.
      const cause = `${copy.copied_at} ${copy.rounds}`;
      if (!isHeld && !sites[0].reachable) history = { elsewhere: "The link is down" };
      else if (history.cause !== cause || history.error) history = { cause, ...(await loadRounds(copy, isHeld)) };
      return { copy, history };
    },
    render({ copy, history: { rounds, error, elsewhere } = {} }) {
      if (!copy) return [heading("Copy"), empty(`There is no such copy with site ${site}. See `, link("Sites", "sites"), ".")];
      const buttons = isHeld
        ? [copy.rounds > 0 && recoveryButtons({ copy }), adminButton("Discard", () => discardCopy(copy))]
        : copy.state !== "standby" && [adminButton("Send now", () => sendRound(copy)), adminButton("Switch", () => switchVms({ copy }))];
      return [
        heading([`Copy of ${copy.name}`, copyBadge(copy)], buttons),
        copy.why && warning(copyRemark(copy)),
        card("Copy", copyFacts(copy, isHeld)),
        h("h2", {}, "Rounds"),
        error && errorBanner(error),
        elsewhere && empty(`${elsewhere}, so see the rounds of this one at site ${site}.`),
        rounds && listing.render(rounds.toReversed().map((round) => ({ id: round.id, round, copy, isHeld })), "No round is complete yet."),
      ];
    },
  };
}

export default (site, side, id) => (id ? copyView(site, side, id) : pairingView(site));
