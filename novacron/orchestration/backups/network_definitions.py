"""Guest networks as backups record them, and their creation on hosts unlike the former ones."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from ipaddress import ip_network
from typing import Any

import trio

from novacron.component import JsonObject
from novacron.orchestration.host.guest_networks import networks_of
from novacron.orchestration.networks.host_fit import host_addresses
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.requests import CreateNetwork
from novacron.vm.errors import VmError
from novacron.vm.spec import Vm


def definition_of(network: GuestNetwork) -> JsonObject:
    """Return the request that creates *network*."""
    return (
        network.model_dump(mode="json", include=CreateNetwork.model_fields.keys() - {"managed_by"})
        | {"nat": network.nat or network.kind == "lan"}
        | {"encryption": "on" if network.encrypted else "off"}
    )


def definitions_for(vm: Vm, known: Mapping[str, GuestNetwork]) -> list[JsonObject]:
    """Return the requests for the networks of *vm*, which earlier releases create as they are."""
    # They must not replace a default network.
    names = sorted(networks_of(vm) & known.keys())
    requests = [definition_of(known[name]) | {"default": False} for name in names]
    # They refuse an unknown key; but they cannot restore a VM with a trunk anyway.
    if not any(nic.trunk for nic in vm.nics):
        for request in requests:
            request.pop("trunk", None)
    return requests


def create_command(definition: Mapping[str, Any]) -> str:
    """Return the command that creates a network, without what depends on the former hosts."""
    words = [f"novacron network create {definition['name']}"]
    words += [
        f"--{key} {definition[key]}" for key in ("bridge", "vlan", "trunk") if definition.get(key)
    ]
    for key, option in (("subnets", "subnet"), ("gateways", "gateway"), ("dns", "dns")):
        words += [f"--{option} {one}" for one in definition.get(key, ())]
    return " ".join(words if definition.get("nat", True) else [*words, "--no-nat"])


async def create_adapted(
    create: Callable[[CreateNetwork], Awaitable[object]], request: CreateNetwork
) -> tuple[bool, list[str]]:
    """Create a network, if necessary without its outside addresses or its MTU.

    Returns whether *create*, which in a dry run only checks, has accepted it, and what the operator
    must know. It never gives up encryption.
    """
    name = request.name
    no_outside: dict[str, object] = {"outside_addresses": ()} if request.outside_addresses else {}
    attempts: list[dict[str, object]] = [{}, no_outside, {"mtu": None}, no_outside | {"mtu": None}]
    refusals: list[VmError] = []
    for changes in (one for index, one in enumerate(attempts) if one not in attempts[:index]):
        try:
            await create(request.model_copy(update=changes))
        except VmError as exc:
            refusals.append(exc)
            continue
        notes = await _notes_on_lan(request)
        if "outside_addresses" in changes:
            notes.append(
                f"network {name} gets no outside address: {refusals[0].why}; set one with `novacron network edit {name} --outside-address ADDRESS`"
            )
        if "mtu" in changes:
            notes.append(f"network {name} gets a lower MTU than its former {request.mtu}")
        return True, notes
    why, command = refusals[-1].why or refusals[-1].what, create_command(request.model_dump())
    return False, [f"cannot create network {name}: {why}; adapt and run `{command}`"]


async def _notes_on_lan(request: CreateNetwork) -> list[str]:
    """A lan can be created with any subnet, also with that of a LAN which is gone."""
    if request.bridge is None or request.vlan is not None or not request.subnets:
        return []
    own = await trio.to_thread.run_sync(host_addresses)
    if any(address in ip_network(one) for address, _ in own for one in request.subnets):
        return []
    return [
        f"network {request.name} keeps its subnet {' and '.join(request.subnets)}, in which this host has no address; "
        "on another LAN, create it yourself before the restore, or afterwards remove its NICs and replace it"
    ]
