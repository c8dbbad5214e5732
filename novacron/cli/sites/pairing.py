"""``novacron site add``, ``join``, ``list``, ``show``, ``edit`` and ``revoke``."""

from __future__ import annotations

import argparse
import contextlib
import re
import sys
from typing import TYPE_CHECKING, Final

from novacron.cli.calls import Call
from novacron.cli.client import client_for
from novacron.cli.command import CONNECTED_NODE, POLLED, Command
from novacron.cli.options import DRY_RUN, argument, flag, option, section
from novacron.cli.output.result import print_result, prints_json
from novacron.cli.output.tables import cell, pairs, table
from novacron.cli.sites.arguments import parse_seconds, parse_site, parse_storage
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_relative
from novacron.errors import VmInvalidError
from novacron.orchestration.sites.pairing.tokens import MAX_TOKEN_CHARS, parse_token
from novacron.parsing.text import format_size
from novacron.system import rights

if TYPE_CHECKING:
    from novacron import responses

_GRANTS: Final = ("storage_bytes", "may_start", "min_history_seconds")
_LISTS: Final = ("pools", "networks", "projects")


def _parse_list(text: str) -> list[str]:
    return text.replace(",", " ").split()


def _listed(args: argparse.Namespace, field: str) -> list[str] | None:
    """Join the repeats of a list option, in which ``none`` stands for the empty list."""
    if (lists := vars(args)[field]) is None:
        return None
    names = [name for one in lists for name in one]
    return [] if [name.lower() for name in names] == ["none"] else names


def _grants(args: argparse.Namespace, **more: object) -> dict[str, object]:
    found = {name: vars(args)[name] for name in _GRANTS} | more
    found |= {name: _listed(args, name) for name in _LISTS}
    return {name: value for name, value in found.items() if value is not None}


def _add(args: argparse.Namespace) -> dict[str, object]:
    advertise = _listed(args, "advertise")
    return _grants(
        args, name=args.name, again=args.again, advertise=advertise, ttl_seconds=args.ttl
    )


def _join(args: argparse.Namespace) -> dict[str, object]:
    try:
        token = parse_token(_read_token(args.token)).encode()
    except VmInvalidError as exc:
        raise ArgumentError(exc.what, why=exc.why, remedy=exc.remedy) from exc
    addresses = _listed(args, "dial")
    return _grants(args, name=args.name, again=args.again, token=token, addresses=addresses)


def _read_token(given: str) -> str:
    if re.search("nc[pj]_[0-9a-f]{4}", given):
        return given
    if given == "-":
        return _read_pasted()
    try:
        with rights.as_reader(given), open(given, "rb") as file:
            # Without other bytes, UTF-16 and byte order marks are harmless.
            return file.read(MAX_TOKEN_CHARS).decode("ascii", "ignore")
    except OSError as exc:
        raise ArgumentError(
            "cannot read the site token",
            why=f"it is neither a token nor a readable file: {exc.strerror}",
            remedy="give the token, the path of its file, or - to paste it",
        ) from exc


def _read_pasted() -> str:
    """Read standard input until it holds a whole token, which may span lines."""
    if is_typed := sys.stdin.isatty():
        print("Paste the token and press Enter (an empty line cancels):", file=sys.stderr)
    text, size = "", 0
    while line := sys.stdin.buffer.readline(MAX_TOKEN_CHARS - size):
        text, size = text + line.decode("ascii", "ignore"), size + len(line)
        with contextlib.suppress(VmInvalidError):
            return parse_token(text).encode()
        if is_typed and not line.strip():
            break
    return text


def _edit(args: argparse.Namespace) -> dict[str, object]:
    if not (changes := _grants(args, addresses=_listed(args, "dial"), listens=args.listen)):
        raise ArgumentError(
            f"cannot change site {args.site}",
            why="no setting was given",
            remedy="see `novacron site edit --help`",
        )
    return changes


def _format_invitation(args: argparse.Namespace, invitation: responses.SiteInvitation) -> str:
    lines = [
        f"Run this on the other cluster, with the name that this site shall have there. It dials {', '.join(invitation['addresses'])}.",
        f"The token works for one cluster, and expires {format_relative(invitation['expires_at'])}.",
        "",
        f"  novacron site join NAME {invitation['token']}",
    ]
    return "\n".join(lines + [f"\nwarning: {one}" for one in invitation["warnings"]])


def _state(site: responses.Site) -> str:
    if site["state"] != "paired":
        return site["state"]
    return "reachable" if site["reachable"] else "unreachable"


def _link(site: responses.Site) -> dict[str, str | None]:
    round_trip, band = site["round_trip_seconds"], site["bandwidth"]
    offset = site["clock_offset_seconds"]
    return {
        "round trip": None if round_trip is None else f"{round_trip * 1000:.0f} ms",
        "bandwidth": f"{band['median_bps'] * 8 / 1e6:.1f} Mbit/s" if band else None,
        "clock": None if offset is None else f"{round(offset, 1) + 0.0:+.1f} s",
    }


def _format_sites(args: argparse.Namespace, response: responses.SiteList) -> str:
    if not response["sites"]:
        return "no site is paired; `novacron site add NAME` prints a token for another cluster"
    rows = [
        [one["name"], _state(one), *_link(one).values(), one["problem"]]
        for one in response["sites"]
    ]
    columns = ("name", "state", "round trip", "bandwidth", "clock", "problem")
    return table(columns, rows, optional=("problem",))


def _format_grants(grants: responses.SiteGrants) -> str:
    if not grants["storage_bytes"]:
        storage = "store no copies"
    else:
        pools = ", ".join(grants["pools"]) or "the default pool"
        storage = f"store {format_size(grants['storage_bytes'])} in {pools}"
    parts = [storage, "start VMs" if grants["may_start"] else "not start VMs"]
    if grants["networks"]:
        parts.append(f"use the networks {', '.join(grants['networks'])}")
    if grants["projects"]:
        parts.append(f"use the projects {', '.join(grants['projects'])}")
    if seconds := grants["min_history_seconds"]:
        parts.append(f"not delete the last {round(seconds / 3600, 2):g} h of history")
    return "; ".join(parts)


def _format_site(args: argparse.Namespace, site: responses.Site) -> str:
    def when(at: float | None) -> str | None:
        return format_relative(at) if at else None

    shown = {
        "name": site["name"],
        "state": _state(site) + (f" through {site['through']}" if site["through"] else ""),
        "problem": site["problem"],
        "token expires": when(site["token_expires_at"]),
        "last contact": None if site["reachable"] else when(site["last_contact_at"]),
        **_link(site),
        "dials": [one["address"] + " (fails)" * bool(one["problem"]) for one in site["addresses"]],
        "listens on": site["listener_problem"] or site["listener"],
        "nodes": [one["name"] + " (down)" * (not one["up"]) for one in site["nodes"]],
        "its CA": [one[:16] for one in site["authorities"]],
        "it may": _format_grants(site["grants"]),
        "this site may": _format_grants(site["granted"]) if site["granted"] else None,
    }
    return pairs({name: value for name, value in shown.items() if value})


def show_site(args: argparse.Namespace) -> int:
    if args.yaml and prints_json(args):
        raise ArgumentError("--yaml and --json exclude each other")
    client = client_for(args)
    site: responses.Site = client.get(f"sites/{args.site}")
    if not args.yaml:
        return print_result(args, site, lambda: _format_site(args, site))
    from novacron.cli.declarative.site_export import format_site

    status: responses.SiteOverview = client.get(f"site-status?site={site['name']}")
    return print_result(args, site, format_site(site, status, client.project).removesuffix("\n"))


def _format_joined(args: argparse.Namespace, site: responses.Site) -> str:
    return f"paired with site {cell(site['name'])}\n{_format_site(args, site)}"


def _format_changed(args: argparse.Namespace, site: responses.Site) -> str:
    return f"changed site {cell(site['name'])}\n{_format_site(args, site)}"


SITE = argument("SITE", "site name", type=parse_site)
_NAME = argument("NAME", "what this cluster calls the other site", type=parse_site)
_AGAIN = flag("--again", "pair again under a name that is in use, keeping its grants and copies")
_DIAL = option(
    "--dial HOST:PORT",
    "address of a node of the other site (default port 7405); repeat it for more",
    action="append",
    type=_parse_list,
)
_GRANT_OPTIONS = section(
    "what the other site may do here (none empties a list)",
    option(
        "--storage SIZE",
        "space for its copies and their history, such as 2T (default: none)",
        dest="storage_bytes",
        type=parse_storage,
    ),
    option(
        "--pools POOLS",
        "pools for its copies (default: the default pool)",
        action="append",
        type=_parse_list,
    ),
    option(
        "--networks NETWORKS",
        "networks that its VMs may join (default: none)",
        action="append",
        type=_parse_list,
    ),
    option(
        "--projects PROJECTS",
        "projects of this site that its VMs may enter (default: none)",
        action="append",
        type=lambda text: _parse_list(text.lower()),
    ),
    option(
        "--may-start",
        "let it start VMs here, as a switch does (default: no)",
        action=argparse.BooleanOptionalAction,
    ),
    option(
        "--min-history TIME",
        "history that it cannot shorten (default: 24h)",
        dest="min_history_seconds",
        type=parse_seconds,
    ),
)

COMMANDS = [
    Command(
        "list - List the paired sites",
        "List the sites, whether this node reaches them, and how their clocks differ from this one's.",
        {"novacron site list --json": ""},
        Call("GET /sites", _format_sites),
        reach=CONNECTED_NODE,
        watch=POLLED,
    ),
    Command(
        "show - Show a site",
        "Show a site's nodes, the link to it, and what each side grants the other.",
        {"novacron site show dr": "", "novacron site show dr --yaml": "its grants and protections"},
        show_site,
        SITE,
        flag("--yaml", "print a file for `novacron apply`"),
        reach=CONNECTED_NODE,
    ),
    Command(
        "add - Print a token for another cluster to pair with",
        "Print a token for `novacron site join` on another cluster. Run this at the site that the other\ncan reach: one TCP port of one node is enough, whichever way the copies will go.",
        {
            "novacron site add dr": "",
            "novacron site add main --storage 2T --may-start --advertise dr.example.org:7405": "hold copies, behind a router",
        },
        Call("POST /sites", _format_invitation, _add),
        _NAME,
        option(
            "--advertise HOST:PORT",
            "address at which the other site reaches this one; repeat it for more (default: those of the nodes)",
            action="append",
            type=_parse_list,
        ),
        option("--ttl TIME", "time until the token expires (default: 24h)", type=parse_seconds),
        _AGAIN,
        _GRANT_OPTIONS,
        reach=CONNECTED_NODE,
    ),
    Command(
        "join - Pair with the cluster that printed a token",
        "Pair with the cluster whose `novacron site add` printed the token. Nothing is sent until it has\nproved that it made the token. If interrupted, run the same command again.",
        {
            "novacron site join main --storage 2T --networks dr-lan --may-start": "asks for the token",
            "novacron site join dr token.txt --dial 198.51.100.7": "",
        },
        Call("POST /site-joins", _format_joined, _join),
        _NAME,
        argument(
            "TOKEN", "the token, its file, or - to paste it (default)", nargs="?", default="-"
        ),
        _DIAL,
        _AGAIN,
        _GRANT_OPTIONS,
        reach=CONNECTED_NODE,
    ),
    Command(
        "edit - Change what a site may do here, or its addresses",
        "Change what a site may do here, or how it is reached. A list replaces the earlier one.",
        {
            "novacron site edit main --storage 4T --no-may-start": "",
            "novacron site edit dr --dial 198.51.100.7,198.51.100.8": "survive the loss of a node",
        },
        Call("PATCH /sites/{site}", _format_changed, _edit),
        SITE,
        _DIAL,
        option("--listen", "let it dial this cluster", action=argparse.BooleanOptionalAction),
        _GRANT_OPTIONS,
        DRY_RUN,
        reach=CONNECTED_NODE,
    ),
    Command(
        "revoke - End a pairing",
        "End a pairing and its open sessions at once, or withdraw a token. The copies at both sites\nstay, and the name stays taken by them.",
        {"novacron site revoke dr": ""},
        Call("POST /sites/{site}/revoke", "revoked the pairing with site {site}"),
        SITE,
        DRY_RUN,
        reach=CONNECTED_NODE,
    ),
]
