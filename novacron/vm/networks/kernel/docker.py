"""The rules that let guest traffic through a FORWARD chain whose policy is DROP, as Docker's is.

An accept in NovaCron's own table cannot overrule another table. That table still isolates the guests.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from novacron.vm.networks.description import BRIDGE_PREFIX, PORT_PREFIX
from novacron.vm.networks.kernel.commands import CommandError, find_program, run
from novacron.vm.networks.kernel.host_interfaces import read_sysctl
from novacron.vm.networks.tap import BRIDGE_TAP_PREFIX

log = logging.getLogger("novacron.network-service")

_RULES: Final = [f"{direction} {BRIDGE_PREFIX}+ -j ACCEPT" for direction in ("-i", "-o")]
_CHAINS: Final = ("DOCKER-USER", "FORWARD")
_TAP_RULES: Final = [
    f"-A FORWARD -m physdev --physdev-{direction} {prefix}+ --physdev-is-bridged -j ACCEPT"
    for prefix in (PORT_PREFIX, BRIDGE_TAP_PREFIX)
    for direction in ("in", "out")
]
_DOCKER_JUMP: Final = "-A FORWARD -j DOCKER-USER"


def sync_forward_rules(*, wanted: bool) -> None:
    """Admit NovaCron's own bridges wherever the policy is DROP. Raises CommandError."""
    for program, lines in _forward_chains():
        if wanted and "-P FORWARD DROP" not in lines:
            continue  # an operator may have added the same rules, before a last one that rejects
        has_user_chain = _DOCKER_JUMP in lines
        if has_user_chain:
            lines += run(program, "-w", "5", "-S", "DOCKER-USER").splitlines()
        home = "DOCKER-USER" if has_user_chain else "FORWARD"
        for chain in _CHAINS:
            for rule in _RULES:
                present = f"-A {chain} {rule}" in lines
                if present != (wanted and chain == home):
                    _change(program, f"{'-D' if present else '-I'} {chain} {rule}")


def sync_tap_rules(*, wanted: bool) -> None:
    """Admit the frames that the host's own bridges pass to and from VMs. Raises CommandError.

    Only Docker's policy is overruled: without Docker, an operator has chosen to filter these frames.
    The rules stay last in the chain, so that each of the operator's own rules wins.
    """
    for program, lines in _forward_chains():
        # Without the switch the rules would do nothing, except load br_netfilter and so turn it on.
        is_filtered = read_sysctl(f"bridge/bridge-nf-call-{program.partition('-')[0]}") == "1"
        needed = wanted and is_filtered and {_DOCKER_JUMP, "-P FORWARD DROP"} <= {*lines}
        rules = _TAP_RULES if needed else []
        present = [line for line in lines if line in _TAP_RULES]
        if present == rules == lines[len(lines) - len(rules) :]:
            continue
        # In this order there is no gap, since -D deletes the first match.
        for line in (*rules, *(line.replace("-A", "-D", 1) for line in present)):
            _change(program, line)


def _change(program: str, line: str) -> None:
    run(program, "-w", "5", *line.split())
    log.info("changed the host's firewall: %s %s", program, line)


def _forward_chains() -> Iterator[tuple[str, list[str]]]:
    for program in (*filter(find_program, ("iptables-nft", "ip6tables-nft")), *legacy_programs()):
        try:
            lines = run(program, "-w", "5", "-S", "FORWARD").splitlines()
        except CommandError:
            continue  # a table that iptables cannot read is not Docker's
        yield program, lines


def legacy_programs() -> list[str]:
    """Return those whose filter table is loaded; merely listing another one would load it."""
    names = []
    for family in ("ip", "ip6"):
        with contextlib.suppress(OSError):
            if "filter" in Path(f"/proc/thread-self/net/{family}_tables_names").read_text():
                names.append(f"{family}tables-legacy")
    return [name for name in names if find_program(name)]
