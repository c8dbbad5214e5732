"""Who can reach a VM's published ports, whether a gateway serves them, and its firewall's peers."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from ipaddress import ip_address

from novacron.orchestration.host.promises import Ending, PlacedVm, Promise, Scene
from novacron.orchestration.networks.firewall_rules import format_traffic, rule_id
from novacron.orchestration.networks.ledger import port_key
from novacron.orchestration.networks.records import NETWORKS
from novacron.parsing.address import join_address
from novacron.parsing.project_names import name_for
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish, Vm


async def port_promises(
    lacks_gateway: Callable[[str], bool], scene: Scene, placed: PlacedVm
) -> list[Promise]:
    vm = placed.spec
    published: dict[str, list[tuple[Nic, Publish]]] = defaultdict(list)
    for nic in vm.nics:
        for port in nic.publish:
            published[port_key(port)].append((nic, port))
    ports = (_of_port(scene, vm, key, ports, lacks_gateway) for key, ports in published.items())
    return [*ports, *_of_rules(scene, vm)]


def published_ports(vm: Vm) -> list[str]:
    return [*dict.fromkeys(port_key(port) for nic in vm.nics for port in nic.publish)]


def dropped_ports(had: Iterable[str], vm: Vm) -> list[Ending]:
    """Return those of the :func:`published_ports` that a VM *had* which it lacks as *vm*."""
    kept = published_ports(vm)
    return [
        Ending(vm.name, vm.id, "port", key, f"its published port {key}")
        for key in had
        if key not in kept
    ]


def _of_port(
    scene: Scene,
    vm: Vm,
    key: str,
    ports: list[tuple[Nic, Publish]],
    lacks_gateway: Callable[[str], bool],
) -> Promise:
    """One host port may be published on several addresses."""
    promise = Promise(
        "port",
        f"its published port {key}",
        key,
        terms=" and ".join(sorted({_reach(scene, vm, nic, port) for nic, port in ports})),
        facts=", ".join(
            f"{join_address(port.host_address, port.host_port)} to the guest's {port.guest_port}"
            for _, port in ports
        ),
    )
    for nic, _ in ports:
        if nic.network and nic.network not in scene.view(NETWORKS):
            why = f"network {nic.network} does not exist"
            return promise._replace(why=why, remedy="create it with `novacron network create`")
        if nic.network and lacks_gateway(nic.network):
            why = f"network {nic.network} has no working gateway"
            return promise._replace(why=why, remedy=f"see `novacron network show {nic.network}`")
    return promise


def _reach(scene: Scene, vm: Vm, nic: Nic, port: Publish) -> str:
    if not nic.network:  # No firewall filters a user NIC.
        return "open to its host" if _is_loopback(port.host_address) else "open to anyone"
    firewall = vm.firewall or Firewall()
    is_open = firewall.inbound == "allow" or firewall.keeps_open(port)
    actions: dict[str, str] = {}
    for rule in firewall.rules:
        if rule.direction != "in" or not rule.covers_port(port):
            continue
        if not (rule.peer_cidr or rule.peer_network or rule.peer_vm):
            is_open = rule.action == "allow"
            break
        if not _why_unmatched(scene, rule):
            actions.setdefault(_peer(scene, vm, rule), rule.action)
    allowed, denied = (
        ", ".join(sorted(peer for peer in actions if actions[peer] == action))
        for action in ("allow", "deny")
    )
    if not (is_open or allowed):
        return "closed"
    return f"open to {'anyone' if is_open else allowed}" + (f" except {denied}" if denied else "")


def _is_loopback(address: str) -> bool:
    try:
        return ip_address(address).is_loopback
    except ValueError:
        return address.lower() == "localhost"


def _of_rules(scene: Scene, vm: Vm) -> Iterator[Promise]:
    for rule in vm.firewall.rules if vm.firewall else ():
        if rule.peer_vm is None:
            continue
        why, peer = _why_unmatched(scene, rule), _peer(scene, vm, rule)
        if why and rule.action == "deny":
            continue  # A VM that cannot connect needs no denial.
        traffic = f"{format_traffic(rule)} {'from' if rule.direction == 'in' else 'to'} {peer}"
        yield Promise(
            "port",
            f"its firewall rule to {rule.action} {traffic}",
            peer,
            key=rule_id(rule),
            why=why and f"{peer} {why}",
            remedy=why and f"remove the rule; `novacron vm firewall {vm.name}` shows its number",
        )


def _why_unmatched(scene: Scene, rule: FirewallRule) -> str:
    if rule.peer_vm is None:
        return ""
    if (peer := scene.vm(rule.peer_vm)) is None:
        return "is gone"
    return "" if any(nic.network for nic in peer.spec.nics) else "is in no guest network"


def _peer(scene: Scene, vm: Vm, rule: FirewallRule) -> str:
    """By the present names, because a rename does not change who is admitted."""
    if rule.peer_vm is None:
        return rule.peer_cidr or f"network:{rule.peer_network}"
    own, peer = scene.present(vm.id), scene.present(rule.peer_vm) or scene.vm(rule.peer_vm)
    name = peer.spec.name if peer else rule.peer_vm_name
    return name_for(own.spec.name if own else vm.name, name, "VM")
