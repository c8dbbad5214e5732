"""What a gateway enforces of the firewalls of VMs on any node, before it hides a client's address. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from novacron.orchestration.networks.effective_firewall import (
    Directory,
    EffectiveRule,
    effective_firewall,
)
from novacron.orchestration.networks.records import NicRecord
from novacron.vm.networks.description import Checkpoint, Policy
from novacron.vm.spec import Firewall, FirewallRule, Nic, Publish


def needs_checkpoints(firewall: Firewall | None, nic: Nic) -> bool:
    """Return whether a gateway may have to judge connections to *nic*."""
    if firewall is None or nic.network is None:
        return False
    return bool(nic.publish) or (nic.kind == "lan" and any(map(_denies_guests, firewall.rules)))


def checkpoints_of(
    firewall: Firewall | None,
    nic: Nic,
    record: NicRecord,
    directory: Directory,
    gateways: Collection[str],
) -> Iterator[Checkpoint]:
    """Yield those of *nic* on the host that serves *gateways*. Raises ValueError."""
    effective = effective_firewall(firewall, [nic], directory)
    inbound = [one for one in effective.rules if one.rule.direction == "in"]
    if nic.kind == "lan":
        yield from _checkpoint(record.addresses, _before_nat(inbound), "allow")
    for port in record.publish:
        rules = [_for_any_traffic(one) for one in inbound if _covers(one, port)]
        if nic.network in gateways:
            target = (port.protocol, port.guest_port)
            yield from _checkpoint(record.addresses, rules, effective.inbound, target)
        else:
            listening = directory.listen_addresses(record, port)
            target = (port.protocol, port.host_port)
            yield from _checkpoint(listening, _before_nat(rules), "allow", target)


def _denies_guests(rule: FirewallRule | None) -> bool:
    if rule is None or (rule.action, rule.direction) != ("deny", "in"):
        return False
    return rule.peer_vm is not None or rule.peer_network is not None


def _before_nat(rules: Sequence[EffectiveRule]) -> list[EffectiveRule]:
    """Keep what denies a guest by name, and its exceptions. The VM's port judges NAT's address."""
    return [one for one in rules if one.rule.action == "allow" or _denies_guests(one.source)]


def _covers(effective: EffectiveRule, port: Publish) -> bool:
    rule = effective.rule
    return FirewallRule(protocol=rule.protocol, ports=rule.ports).covers_port(port)


def _for_any_traffic(effective: EffectiveRule) -> EffectiveRule:
    rule = effective.rule.model_copy(update={"protocol": "any", "ports": None})
    return effective._replace(rule=rule)


def _checkpoint(
    addresses: Sequence[str],
    effective: Sequence[EffectiveRule],
    policy: Policy,
    port: tuple[str, int] | None = None,
) -> Iterator[Checkpoint]:
    """Yield a checkpoint, unless it would deny nothing."""
    rules = [one.rule for one in effective]
    for index, rule in enumerate(rules):
        if rule.peers is None and rule.protocol == "any" and rule.ports is None:
            rules, policy = rules[:index], rule.action
            break
    while rules and rules[-1].action == policy:
        rules.pop()
    if addresses and (rules or policy == "deny"):
        yield Checkpoint.model_validate(
            {
                "addresses": addresses,
                "port": port,
                "rules": rules,
                "policy": policy,
            }
        )
