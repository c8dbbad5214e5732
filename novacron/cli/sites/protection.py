"""``novacron site protect|unprotect|status|rounds|discard``: the copies of VMs at other sites."""

from __future__ import annotations

import argparse
import math
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Final

from novacron.cli.calls import Call, quote_segment
from novacron.cli.client import client_for
from novacron.cli.cluster_wide import warn
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.dry_runs import is_agreed, plan_or_unknown
from novacron.cli.follower import RetryingClient
from novacron.cli.options import DRY_RUN, QUIET, Option, argument, flag, option, together
from novacron.cli.output.plans import plan_lines
from novacron.cli.output.progress import format_seconds, format_size
from novacron.cli.output.result import print_note, print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.sites.arguments import DAY, parse_every, parse_keep
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time
from novacron.cli.vm.arguments import parse_bits_per_second, parse_full_name, parse_tags
from novacron.cli.vm.nics import format_bit_rate
from novacron.cli.vm.site_maps import as_map, parse_pairs
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses

POLL_SECONDS: Final = 0.5
MAX_POLL_SECONDS: Final = 10.0
"""A first copy can take hours, and the status of a large site is costly."""


def _selected(args: argparse.Namespace) -> dict[str, object]:
    if not (args.vms or args.tags or args.protection):
        raise ArgumentError(
            "no VM is selected", remedy="name VMs, a tag with --tag, or a protection with --name"
        )
    fields = {
        name: getattr(args, name) for name in ("site", "vms", "tags", "protection", "dry_run")
    }
    return {name: value for name, value in fields.items() if value}


def _protection_request(args: argparse.Namespace) -> dict[str, object]:
    settings = {
        "every_seconds": args.every,
        "keep_seconds": args.keep,
        "pool_map": as_map(args.map_pool, "--map-pool"),
        "network_map": as_map(args.map_network, "--map-network"),
        "limit_bits_per_second": args.limit,
        "now": args.now or None,
    }
    return _selected(args) | {name: one for name, one in settings.items() if one is not None}


def _duration(seconds: int) -> str:
    """Format a duration as the options take it: ``90s``, ``5m``, ``24h``."""
    for unit, size, least in (("d", DAY, 2), ("h", 3600, 1), ("m", 60, 1)):
        if seconds >= least * size and seconds % size == 0:
            return f"{seconds // size}{unit}"
    return f"{seconds}s"


def _rate(bytes_per_second: float | None) -> str | None:
    if bytes_per_second is None:
        return None
    bits = max(1, round(8 * bytes_per_second))
    return format_bit_rate(round(bits, 2 - int(math.log10(bits))))


def _age(seconds: float | None) -> str | None:
    return None if seconds is None else format_seconds(max(1.0, seconds)).replace(".0 s", " s")


def _format_protected(response: responses.SiteProtected) -> str:
    one = response["protection"]
    keep = _duration(max(one["keep_seconds"], response["min_history_seconds"]))
    if response["min_history_seconds"] > one["keep_seconds"]:
        keep += f", the minimum of {one['site']}"
    verb = "would copy" if response["dry_run"] else "copies"
    lines = [
        f"protection {one['name']} {verb} {', '.join(response['covers']) or 'no VM'} to {one['site']} "
        f"every {_duration(one['every_seconds'])}, with a history of {keep}",
        *(f"warning: {text}" for text in response["warnings"]),
        *plan_lines(response.get("plan") if response["dry_run"] else None),
    ]
    return "\n".join(map(cell, lines))


def _protect(args: argparse.Namespace) -> int:
    request, client = _protection_request(args), client_for(args)
    response: responses.SiteProtected = client.post("site-protections", request)
    print_note(args, _format_protected(response))
    rounds = response["rounds"] if args.now else []
    if not args.no_wait:
        _wait_for_rounds(RetryingClient(args, warn), response["protection"]["site"], rounds)
    verb = "requested" if args.no_wait else "sent"
    if done := [one["name"] for one in rounds if not one["why"]]:
        print_note(args, cell(f"{verb} a round of {', '.join(done)}"))
    failed = [cell(f"no round of {one['name']}: {one['why']}") for one in rounds if one["why"]]
    print_result(args, response, lambda: failed, despite_quiet=True)
    return exits.FAILED if failed else exits.OK


def _wait_for_rounds(
    client: RetryingClient, site: str, rounds: Sequence[responses.RequestedRound]
) -> None:
    """Wait until each round has arrived, or has got its ``why``."""
    pending = {one["id"]: (one, at) for one in rounds if (at := one["requested_at"])}
    pause = POLL_SECONDS
    while pending:
        time.sleep(pause)
        pause = min(MAX_POLL_SECONDS, 1.25 * pause)
        status: responses.SiteOverview = client.get(f"site-status?site={quote_segment(site)}")
        sent = {copy["id"]: copy for copy in status["sent"]}
        for id, (requested, at) in [*pending.items()]:
            if (why := _outcome(sent.get(id), at)) is not None:
                requested["why"] = why
                del pending[id]


def _outcome(copy: responses.SentCopy | None, requested_at: float) -> str | None:
    """Return "" if a requested round has arrived, why it has failed, or None if neither."""
    if copy is None:
        return "the VM is deleted, unprotected or at another site"
    if (copy["began_at"] or 0.0) >= requested_at:
        return ""
    if copy["state"] == "standby" or (copy["failed_at"] or 0.0) >= requested_at:
        return copy["why"] or None
    return None


def _format_unprotected(args: argparse.Namespace, response: responses.SiteUnprotected) -> str:
    is_dry = response["dry_run"]
    lines = [
        f"{'would remove' if is_dry else 'removed'} protection {name}"
        for name in response["removed"]
    ]
    if vms := ", ".join(response["vms"]):
        lines.append(
            f"{'would stop' if is_dry else 'stopped'} copying {vms} to {response['site']}, "
            "which keeps each copy until its history has run out"
        )
    lines = lines or ["no VM's rounds end"]
    return "\n".join([*map(cell, lines), *plan_lines(response.get("plan") if is_dry else None)])


def _protection_row(one: responses.SiteProtection) -> list[object]:
    scope = f" in {one['project']}" if one["project"] else ""
    verdict = None
    if one["load"] is not None:
        verdict = f"{'yes' if one['keeps_up'] else 'no'}, {one['load']:.0%} load"
    return [
        one["name"],
        one["site"],
        [
            *one["vms"],
            *(f"{name} (deleted)" for name in one["deleted_vms"]),
            *(f"tag {tag}{scope}" for tag in one["tags"]),
        ],
        _duration(one["every_seconds"]),
        _duration(one["keep_seconds"]),
        format_bit_rate(one["limit_bits_per_second"]) if one["limit_bits_per_second"] else None,
        _rate(one["change_bytes_per_second"]),
        _rate(one["link_bytes_per_second"]),
        verdict,
    ]


def _sent_row(one: responses.SentCopy) -> list[object]:
    last = one["copied_at"] and (
        f"{format_size(one['sent_bytes'])} in {format_seconds(one['round_seconds'])}"
    )
    return [
        one["name"],
        one["site"],
        one["protection"],
        one["state"],
        _age(one["age_seconds"]),
        last,
    ]


def _held_row(one: responses.HeldCopy) -> list[object]:
    return [
        one["name"],
        one["site"],
        one["state"],
        _age(one["age_seconds"]),
        one["rounds"],
        format_time(one["oldest_at"]),
        format_size(one["used_bytes"]),
        f"{one['pool']} on {one['holder']}",
    ]


def _remarks(response: responses.SiteOverview) -> Iterator[str]:
    for site in response["sites"]:
        if site["state"] == "paired" and not site["reachable"]:
            yield f"site {site['name']} is unreachable: {site['why']}"
        if site["used_bytes"]:
            yield f"the copies of {site['name']} take {format_size(site['used_bytes'])} of {format_size(site['storage_bytes'])}"
    for protection in response["protections"]:
        if protection["problem"]:
            yield f"protection {protection['name']} cannot keep its interval: {protection['problem']}"
    for sent in response["sent"]:
        if sent["why"]:
            yield f"{sent['name']} to {sent['site']}: {sent['why']}"
    for held in response["held"]:
        if held["why"]:
            until = f"; deleted at {format_time(held['expires_at'])}" if held["expires_at"] else ""
            yield f"{held['name']} from {held['site']}: {held['why']}{until}"
    for site in response["sites"]:
        if away := [one["name"] for one in response["away"] if one["site"] == site["name"]]:
            yield f"site {site['name']} runs {', '.join(away)}"
    yield from response["problems"]


def _with_distinct_names(response: responses.SiteOverview) -> responses.SiteOverview:
    """Add the id to each name that several VMs have."""
    shown = deepcopy(response)
    rows: list[responses.CopyAge | responses.AwayVm] = [
        *shown["sent"],
        *shown["held"],
        *shown["away"],
    ]
    ids = defaultdict(set)
    for row in rows:
        ids[row["name"].lower()].add(row["id"])
    for row in rows:
        if len(ids[row["name"].lower()]) > 1:
            row["name"] += f" ({row['id'][:8]})"
    return shown


def format_status(response: responses.SiteOverview) -> str:
    response = _with_distinct_names(response)
    sections = [
        (
            "protection to covers every keep limit changes link keeps_up",
            [*map(_protection_row, response["protections"])],
        ),
        ("vm to protection state age last_round", [*map(_sent_row, response["sent"])]),
        ("copy from state age rounds oldest used pool", [*map(_held_row, response["held"])]),
    ]
    parts = [table(heads.split(), rows) for heads, rows in sections if rows]
    parts = parts or ["no VM is protected, and this site holds no copy"]
    return "\n\n".join(filter(None, [*parts, "\n".join(map(cell, _remarks(response)))]))


def _show_status(args: argparse.Namespace) -> int:
    query = f"?site={quote_segment(args.site)}" if args.site else ""
    response: responses.SiteOverview = client_for(args).get(f"site-status{query}")
    print_result(args, response, lambda: format_status(response))
    return exits.FAILED if args.check and not response["ok"] else exits.OK


def _format_rounds(args: argparse.Namespace, response: responses.SiteRoundList) -> str:
    rows = [
        [
            one["id"],
            format_time(one["received_at"], precise=True),
            # The other site may state any time.
            format_time(min(max(one["taken_at"], 0.0), 2**37), precise=True),
            format_size(one["changed_bytes"]),
            one["frozen"],
        ]
        for one in response["rounds"]
    ]
    heads = ("round", "received", "taken", "changed", "frozen")
    return table(heads, rows) if rows else f"the copy of {cell(response['name'])} has no round yet"


def _discard(args: argparse.Namespace) -> int:
    question = f"Delete the copy of {cell(args.source)} with all its rounds?"
    query = f"?site={quote_segment(args.site)}" if args.site else ""
    path = f"site-copies/{quote_segment(args.source)}{query}"
    if not is_agreed(args, question, lambda: plan_or_unknown(client_for(args), "DELETE", path)):
        raise ArgumentError(
            f"the copy of {args.source} was not discarded",
            remedy="its rounds cannot be brought back; confirm with --yes",
        )
    gone: responses.Deleted = client_for(args).delete(path)
    return print_result(args, gone, f"discarded the copy of {cell(gone['deleted'])}")


def _selection(direction: str, name_help: str) -> Option:
    return together(
        argument("VM", "name or id of a VM", dest="vms", nargs="*"),
        option(
            "--tag TAG",
            "the VMs that have this tag, now or later; repeatable",
            dest="tags",
            action="extend",
            type=parse_tags,
        ),
        option(f"{direction} SITE", "the other site", dest="site", required=True),
        option("--name NAME", name_help, dest="protection", type=parse_full_name),
        flag("--dry-run", "only check, and change nothing"),
        QUIET,
    )


def _map_option(kind: str) -> Option:
    return option(
        f"--map-{kind} HERE=THERE",
        f"the other site's {kind} for one of this site's; repeatable; none removes all",
        action="extend",
        type=parse_pairs,
    )


_COPY = together(
    argument("VM", "name or id of the VM, as its primary site has it", dest="source"),
    option("--site SITE", "the other site, if there are several"),
)

COMMANDS = [
    Command(
        "protect - Copy VMs to another site at an interval",
        "Copy VMs to a paired site, which checks the settings against its grants at once. Repeat the\ncommand to change a protection; a setting that you leave out stays.",
        {
            "novacron site protect --tag prod --to dr --every 1m --keep 24h --limit 50Mbit": "",
            "novacron site protect db --to dr --map-pool fast=local --map-network lan=dr-lan": "",
            "novacron site protect --name prod --to dr --limit 20Mbit --dry-run": "would the link keep up?",
            "novacron site protect db --to dr --now": "sends a round",
        },
        _protect,
        _selection(
            "--to", "the protection to create or change (default: named after the first tag or VM)"
        ),
        option(
            "--every INTERVAL",
            "time between rounds, from 1s to 7d (default for a new protection: 5m)",
            type=parse_every,
        ),
        option(
            "--keep DURATION",
            "how far back the history reaches, up to 366d (default for a new protection: 24h)",
            type=parse_keep,
        ),
        _map_option("pool"),
        _map_option("network"),
        option(
            "--limit RATE",
            "rate limit for all its VMs together: 50Mbit, or none",
            type=parse_bits_per_second,
        ),
        flag("--now", "send a round of these VMs now, and wait until it has arrived"),
        flag("--no-wait", "with --now, only request the round"),
        reach=CONNECTED_NODE,
    ),
    Command(
        "unprotect - Stop copying VMs to another site",
        "Take VMs or tags out of their protections, or remove a whole one. The other site keeps each\ncopy until its history has run out.",
        {
            "novacron site unprotect db --from dr": "",
            "novacron site unprotect --tag prod --from dr --dry-run": "lists the VMs",
        },
        Call("POST /site-protections/remove", _format_unprotected, _selected),
        _selection("--from", "a protection to remove as a whole"),
        reach=CONNECTED_NODE,
    ),
    Command(
        "status - Show the age of each copy, and whether the link keeps up",
        "Show the copies that this site sends and holds, why any is late, and whether the predicted\nbandwidth can carry the changes. It works without the other site.",
        {"novacron site status": "", "novacron site status dr --check": "for monitoring"},
        _show_status,
        argument("SITE", "only this site", dest="site", nargs="?"),
        flag(
            "--check",
            "exit with status 1 if a copy is late, failing or lacks a grant, or a link cannot keep up",
        ),
        reach=CONNECTED_NODE,
    ),
    Command(
        "rounds - List the rounds of a copy",
        "List the points in time that a copy holds, at either site.",
        {"novacron site rounds db": ""},
        Call(
            "GET /site-copies/{source}/rounds",
            _format_rounds,
            query=lambda args: {"site": args.site},
        ),
        _COPY,
        reach=CONNECTED_NODE,
    ),
    Command(
        "discard - Delete a copy that this site holds",
        "Delete the copy of another site's VM with all its rounds, whatever the minimum history. If the VM\nis still protected, a new copy begins within a minute, on any node.",
        {"novacron site discard db --site main --yes": "after its holder is lost for good"},
        _discard,
        _COPY,
        flag("--yes", "do not ask"),
        QUIET,
        DRY_RUN,
        reach=CONNECTED_NODE,
    ),
]
