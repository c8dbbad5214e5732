"""Plans the guest networks of a file, and what they will be afterwards."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from novacron.cli.declarative.changes import Call, Change, Comparison, kept_values
from novacron.cli.declarative.cluster import Cluster
from novacron.cli.declarative.keys import NETWORK
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.site import Entry, Site
from novacron.orchestration.networks import definition
from novacron.orchestration.networks.records import GuestNetwork
from novacron.orchestration.networks.requests import CreateNetwork, EditNetwork


def plan_networks(
    site: Site, cluster: Cluster, pruned: Collection[str]
) -> tuple[list[Change], dict[str, GuestNetwork]]:
    """Return the changes, and all networks as they will be afterwards."""
    defaults = [one for one in site.networks.values() if one.get("default")]
    for extra in defaults[1:]:
        site.report(extra.line_of("default"), "only one network can be the default")
    before = {name: GuestNetwork.model_validate(one) for name, one in cluster.networks.items()}
    known = {name: one for name, one in before.items() if name not in pruned}
    for name in filter(is_own, known if defaults else ()):
        if "default" not in site.networks.get(name, ()):  # The new default displaces it.
            known[name] = known[name].model_copy(update={"default": False})
    changes = [Change("network", name, is_new=name not in known) for name in site.networks]
    # New networks are checked against what the others will be.
    for change in sorted(changes, key=lambda one: one.is_new):
        name, wanted = change.name, site.networks[change.name]
        with site.checking(wanted.line):
            if not change.is_new:
                known[name] = _compare(change, wanted, known[name])
                continue
            network = definition.define(CreateNetwork(name=name, **wanted))
            definition.edited(network, _edit_request(name, wanted))  # As the next run will.
            definition.check_new(network, known.values(), f"cannot create network {name}")
            known[name] = network
            Comparison(change, NETWORK, wanted, {}).take(*wanted)
            change.calls.append(Call("POST", "networks", {"name": name, **wanted, **site.mark}))
    for name in (one.name for one in changes if one.calls and not one.is_new):
        with site.checking(site.networks[name].line_of("outside_addresses")):
            others = [one for one in known.values() if one.name != name]
            definition.check_outside_addresses(known[name], others, f"cannot change network {name}")
    return changes, known


def _edit_request(network: str, wanted: Entry) -> EditNetwork:
    fields = {name: value for name, value in wanted.items() if name in EditNetwork.model_fields}
    return EditNetwork(network=network, **fields)


def _compare(change: Change, wanted: Entry, network: GuestNetwork) -> GuestNetwork:
    current = network.model_dump(mode="json") | {"encryption": "on" if network.encrypted else "off"}
    edit = [name for name in wanted if name in EditNetwork.model_fields]
    # Addresses are compared in the spelling and order in which a node stores them.
    edited = definition.edited(network, _edit_request(network.name, wanted))
    addressing = {name: wanted.get(name, current[name]) for name in ("bridge", "subnets")}
    addressed = definition.define(
        CreateNetwork(name=network.name, gateways=wanted.get("gateways", ()), **addressing)
    )
    stored = wanted | edited.model_dump(mode="json", include=set(edit))
    stored |= addressed.model_dump(mode="json", include=wanted.keys() & {"subnets", "gateways"})
    if stored.get("encryption") == "auto":
        del stored["encryption"]
    comparison = Comparison(change, NETWORK, stored, current)
    if body := comparison.take(*edit):
        change.calls.append(Call("PATCH", f"networks/{network.name}", body))
    comparison.refuse("fixed when the network is created")
    staying = [one for one in network.outside_addresses if one in edited.outside_addresses]
    if len(staying) < len(network.outside_addresses):
        change.releases.append(
            Call("PATCH", f"networks/{network.name}", {"outside_addresses": staying})
        )
    initial: dict[str, Any] = dict.fromkeys(("bridge", "vlan", "trunk")) | {
        "subnets": [],
        "dns": [],
        "outside_addresses": [],
    }
    initial |= {
        "gateways": [*addressed.gateways],
        "nat": network.kind == "private",
        "default": False,
    }
    change.note_kept(kept_values(NETWORK, wanted, current, initial))
    return edited
