"""The options of ``novacron vm import`` for sources, and which options apply to what."""

from __future__ import annotations

import argparse
from collections.abc import Collection
from functools import partial

from novacron.cli.dwcp.transfer_arguments import parse_rate
from novacron.cli.options import flag, option, section
from novacron.cli.sources.calls import parse_source_text
from novacron.cli.stored import ArgumentError, parse_duration
from novacron.cli.vm.arguments import parse_integer, parse_network_name
from novacron.parsing.network_maps import split_pairs

FOR_FILES = ("network", "disk")
FOR_SHUTDOWN = ("shutdown_timeout", "power_off")
FOR_SOURCES = (
    "live",
    "trial",
    "tag",
    "all",
    "staging_pool",
    "map_network",
    "limit",
    "parallel",
    "keep",
    *FOR_SHUTDOWN,
)
FOR_NEW_VMS = ("name", "pool", "cpus", "memory")
"""The options by their members in the parsed arguments."""


def given(args: argparse.Namespace, members: Collection[str]) -> list[str]:
    """Return those of the options *members* that were given, as they are typed."""
    return [
        f"--{member.replace('_', '-')}"
        for member in members
        if (value := vars(args)[member]) is not False and value not in (None, [])
    ]


def refuse(args: argparse.Namespace, members: Collection[str], case: str, remedy: str = "") -> None:
    """Raise ArgumentError if one of the options *members* was given; they do not apply to *case*."""
    if found := given(args, members):
        verb, them = ("does", "it") if len(found) == 1 else ("do", "them")
        raise ArgumentError(
            f"{', '.join(found)} {verb} not apply to {case}", remedy=remedy or f"leave {them} out"
        )


def _parse_mappings(text: str) -> list[tuple[str, str | None]]:
    return [*map(_parse_mapping, split_pairs(text))]


def _parse_mapping(text: str) -> tuple[str, str | None]:
    # A port group's name may have spaces, commas and equals signs; a guest network's has none.
    there, _, here = (part.strip() for part in text.rpartition("="))
    if not there or not here:
        raise argparse.ArgumentTypeError(
            f"{text!r}: expected THERE=NETWORK, such as vmbr0=lan, or vmbr0=none to omit its NICs"
        )
    return there, None if here.lower() == "none" else parse_network_name(here)


def _parse_bounded_duration(limit: str, text: str) -> float:
    if (seconds := parse_duration(text)) > parse_duration(limit):
        raise argparse.ArgumentTypeError(f"{text!r}: the maximum is {limit}")
    return seconds


OPTIONS = section(
    "from a source",
    flag(
        "--live",
        "shut the VM down there, start it here at once, and copy its disks while it runs",
        newer=True,
    ),
    flag("--trial", "boot a stopped VM here on an isolated network, then discard it", newer=True),
    option(
        "--tag TAG",
        "all VMs with this tag there, in their start order",
        type=parse_source_text,
        action="append",
        newer=True,
    ),
    flag("--all", "all VMs of the source that are not here yet, in their start order", newer=True),
    option(
        "--staging-pool POOL",
        "with a --pool in Ceph: the pool for the disks during their copy (default: local)",
        newer=True,
    ),
    option(
        "--map-network THERE=NETWORK",
        "guest network, or none, for a bridge, a port group, a VLAN (vmbr0.40) or a NIC (net0); repeatable, or separated by commas",
        action="extend",
        type=_parse_mappings,
        newer=True,
    ),
    option(
        "--limit RATE",
        "rate limit of each VM's copy: 50M, 800Mbit or none; also for a copy under way",
        type=parse_rate,
        newer=True,
    ),
    option(
        "--parallel N",
        "VMs to copy at a time (default: 2)",
        type=partial(parse_integer, 1, 16),
        newer=True,
    ),
    option(
        "--shutdown-timeout TIME",
        "with --live: time for the guest's shutdown (default: 3m)",
        type=partial(_parse_bounded_duration, "1h"),
        newer=True,
    ),
    flag("--power-off", "with --live: then power the guest off, instead of giving up", newer=True),
    option(
        "--keep TIME",
        "with --trial: discard the VM after this time (default: 1h)",
        type=partial(_parse_bounded_duration, "7d"),
        newer=True,
    ),
    flag("--cancel", "cancel the unfinished import of the named VM, or end its trial", newer=True),
    flag("--yes", "with --cancel: discard what the guest has written, without asking", newer=True),
)
