"""The options that describe a NIC, shared by ``vm create`` and ``vm nic``."""

from __future__ import annotations

import argparse
from typing import Any

from novacron.cli.client import NodeClient
from novacron.cli.manual import yield_abbreviations
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    parse_addresses,
    parse_bits_per_second,
    parse_mac,
    parse_network_name,
)

USER_NETWORK = "user"
RATE_HELP = "limit in each direction, for example 100Mbit, or none"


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


def add_network_option(container: argparse._ActionsContainer, help: str) -> None:
    _add_option(container, "--network", "network", help, type=parse_network_name, metavar="NETWORK")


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
        nics[-1][field] = [*nics[-1].get(field, ()), *value] if field == "ips" else value
    return nics


def default_network(client: NodeClient, nic: dict[str, Any]) -> str:
    """Return the network for *nic*, whose options were given without ``--network``."""
    for network in client.get("networks")["networks"]:
        if network["default"]:
            return str(network["name"])
    if nic.keys() - {"mac"}:
        raise ArgumentError(
            "--ip, --rate-limit and --no-anti-spoofing need a guest network",
            why="no network was given, and none is the default",
            remedy="add --network NAME; `novacron network list` shows the networks",
        )
    return USER_NETWORK
