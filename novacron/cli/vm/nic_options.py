"""The options that describe a NIC, shared by ``vm create`` and ``vm nic``."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any

from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import NodeDeniedError, ResourceMissingError
from novacron.cli.current_project import current_project
from novacron.cli.options import Option, defaults, option, together
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    parse_addresses,
    parse_bits_per_second,
    parse_mac,
    parse_network_name,
    parse_trunk,
)
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name, project_of, relative_name

if TYPE_CHECKING:
    from novacron import responses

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


def _nic_option(syntax: str, field: str, help: str, **keywords: Any) -> Option:
    keywords |= {"action": _NicOption, "dest": field, "default": argparse.SUPPRESS}
    return option(syntax, help, newer=True, **keywords)


# The properties of a new NIC, which :func:`given_nics` reads.
NIC_OPTIONS = together(
    defaults(nic_options=()),
    _nic_option(
        "--ip ADDRESS",
        "ips",
        "the NIC's address, one per IP version (default: a free one)",
        type=parse_addresses,
    ),
    _nic_option("--mac MAC", "mac", "the NIC's MAC address (default: a free one)", type=parse_mac),
    _nic_option(
        "--no-anti-spoofing",
        "anti_spoofing",
        "let the NIC send from any address, as a router must",
        nargs=0,
        const=False,
    ),
    _nic_option(
        "--rate-limit RATE", "limit_bits_per_second", RATE_HELP, type=parse_bits_per_second
    ),
    _nic_option("--trunk VLANS", "trunk", TRUNK_HELP, type=parse_trunk),
)


def network_option(help: str, *, or_rate: bool = False) -> Option:
    """Declare ``--network``; with *or_rate*, call :func:`take_abbreviated_rate` after parsing."""
    parse = _parse_network_or_rate if or_rate else parse_network_name
    return _nic_option("--network NETWORK", "network", help, type=parse)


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


def fetch_networks(client: NodeClient) -> list[responses.GuestNetwork]:
    listing: responses.NetworkList = client.get("networks")
    return listing["networks"]


def networks_for(client: NodeClient, vm_name: str) -> dict[str, responses.GuestNetwork]:
    """Return the networks to choose from for a VM, its project's first, by their names in a request."""
    networks = fetch_networks(client)
    current = current_project(client, [one["name"] for one in networks])
    project = project_of(full_name(current, vm_name))
    # Within a project, the node lists only those networks of others that are shared with it.
    is_filtered = project == current != DEFAULT_PROJECT
    return {
        relative_name(current, one["name"]): one
        for one in sorted(networks, key=lambda one: project_of(one["name"]) != project)
        if is_filtered or project_of(one["name"]) == project
    }


def _network_names(args: argparse.Namespace) -> list[str]:
    try:
        return [*networks_for(client_for(args), args.name)]
    except (NodeDeniedError, ResourceMissingError):  # a narrow token, or an earlier release
        return []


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


def default_network(client: NodeClient, vm_name: str, nic: dict[str, Any]) -> str:
    """Return the network for *nic*, whose options were given without ``--network``."""
    for name, network in networks_for(client, vm_name).items():
        if network["default"]:
            return name
    if nic.keys() - {"mac"}:
        raise ArgumentError(
            "--ip, --rate-limit, --trunk and --no-anti-spoofing need a guest network",
            why="no network was given, and none is the default",
            remedy="add --network NAME; `novacron network list` shows the networks",
        )
    return USER_NETWORK
