"""The options that describe a NIC, shared by ``vm create`` and ``vm nic``."""

from __future__ import annotations

import argparse
from typing import Any

from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import NodeDeniedError, ResourceMissingError
from novacron.cli.manual import yield_abbreviations
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    parse_addresses,
    parse_bits_per_second,
    parse_mac,
    parse_network_name,
    parse_trunk,
)

USER_NETWORK = "user"
RATE_HELP = "limit in each direction, for example 100Mbit, or none"
TRUNK_HELP = "VLANs whose tagged frames pass, for example 10,20-29, all or none"


class _NicOption(argparse.Action):
    """Collects (option, request field, value) in ``nic_options``, because their order matters."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        value = self.const if self.nargs == 0 else values
        namespace.nic_options = [*namespace.nic_options, (self.option_strings[0], self.dest, value)]


def add_network_option(
    container: argparse._ActionsContainer, help: str, *, or_rate: bool = False
) -> None:
    """Add ``--network``; with *or_rate*, call :func:`take_abbreviated_rate` after parsing."""
    parse = _parse_network_or_rate if or_rate else parse_network_name
    _add_option(container, "--network", "network", help, type=parse, metavar="NETWORK")


def _parse_network_or_rate(text: str) -> str:
    return parse_network_name(text) if _as_rate(text) is None else text


def _as_rate(text: str) -> int | None:
    try:
        return parse_bits_per_second(text)
    except argparse.ArgumentTypeError:
        return None


def take_abbreviated_rate(args: argparse.Namespace) -> None:
    """Read ``--network 100Mbit`` as ``--network-rate``, which it abbreviated in earlier releases.

    A network that has such a name takes precedence.
    """
    kept = []
    for flag, field, value in args.nic_options:
        if field != "network" or (rate := _as_rate(value)) is None:
            kept.append((flag, field, value))
        elif (name := value.strip().lower()) in _network_names(args):
            kept.append((flag, field, name))
        elif args.network_bps is None:
            args.network_bps = rate
    args.nic_options = kept


def _network_names(args: argparse.Namespace) -> list[str]:
    try:
        return [network["name"] for network in client_for(args).get("networks")["networks"]]
    except (NodeDeniedError, ResourceMissingError):  # a narrow token, or an earlier release
        return []


def add_nic_options(container: argparse._ActionsContainer) -> None:
    """Add the options that set a new NIC's properties; :func:`given_nics` reads them."""
    container.set_defaults(nic_options=())
    _add_option(
        container,
        "--ip",
        "ips",
        "the NIC's address, one per IP version (default: a free one)",
        type=parse_addresses,
        metavar="ADDRESS",
    )
    _add_option(
        container,
        "--mac",
        "mac",
        "the NIC's MAC address (default: a free one)",
        type=parse_mac,
        metavar="MAC",
    )
    _add_option(
        container,
        "--no-anti-spoofing",
        "anti_spoofing",
        "let the NIC send from any address, as a router must",
        nargs=0,
        const=False,
    )
    _add_option(
        container,
        "--rate-limit",
        "limit_bits_per_second",
        RATE_HELP,
        type=parse_bits_per_second,
        metavar="RATE",
    )
    _add_option(container, "--trunk", "trunk", TRUNK_HELP, type=parse_trunk, metavar="VLANS")


def _add_option(
    container: argparse._ActionsContainer, flag: str, field: str, help: str, **keywords: Any
) -> None:
    yield_abbreviations(
        container.add_argument(
            flag, action=_NicOption, dest=field, default=argparse.SUPPRESS, help=help, **keywords
        )
    )


def given_nics(args: argparse.Namespace) -> list[dict[str, Any]]:
    """Return a request's fields for each NIC. Without ``--network`` there is no such field.

    An option belongs to the preceding ``--network``, or to the only one. Raises ArgumentError.
    """
    several = sum(field == "network" for _, field, _ in args.nic_options) > 1
    nics: list[dict[str, Any]] = []
    for flag, field, value in args.nic_options:
        if several and field != "network" and not nics:
            raise ArgumentError(
                f"cannot tell which network {flag} is for",
                why="it precedes the first of several --network options",
                remedy=f"put {flag} after its --network",
            )
        if not nics or (several and field == "network"):
            nics.append({})
        if field == "trunk" and nics[-1].get(field):
            value = f"{nics[-1][field]},{value}"
        nics[-1][field] = [*nics[-1].get(field, ()), *value] if field == "ips" else value
    return nics


def default_network(client: NodeClient, nic: dict[str, Any]) -> str:
    """Return the network for *nic*, whose options were given without ``--network``."""
    for network in client.get("networks")["networks"]:
        if network["default"]:
            return str(network["name"])
    if nic.keys() - {"mac"}:
        raise ArgumentError(
            "--ip, --rate-limit, --trunk and --no-anti-spoofing need a guest network",
            why="no network was given, and none is the default",
            remedy="add --network NAME; `novacron network list` shows the networks",
        )
    return USER_NETWORK
