"""The two rules that let guest traffic through a FORWARD chain whose policy is DROP, as Docker's is.

An accept in NovaCron's own table cannot overrule another table. That table still isolates the guests.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from novacron.vm.networks.description import BRIDGE_PREFIX
from novacron.vm.networks.kernel.commands import CommandError, find_program, run

_RULES: Final = [f"{direction} {BRIDGE_PREFIX}+ -j ACCEPT" for direction in ("-i", "-o")]
_CHAINS: Final = ("DOCKER-USER", "FORWARD")


def sync_forward_rules(*, wanted: bool) -> None:
    """Add the rules wherever the policy is DROP, and remove them elsewhere. Raises CommandError."""
    for program in _programs():
        try:
            lines = run(program, "-w", "5", "-S", "FORWARD").splitlines()
        except CommandError:
            continue  # a table that iptables cannot read is not Docker's
        has_user_chain = "-A FORWARD -j DOCKER-USER" in lines
        if has_user_chain:
            lines += run(program, "-w", "5", "-S", "DOCKER-USER").splitlines()
        needed = wanted and "-P FORWARD DROP" in lines
        home = "DOCKER-USER" if has_user_chain else "FORWARD"
        for chain in _CHAINS:
            for rule in _RULES:
                present = f"-A {chain} {rule}" in lines
                if present != (needed and chain == home):
                    run(program, "-w", "5", "-D" if present else "-I", chain, *rule.split())


def _programs() -> Iterator[str]:
    for family in ("ip", "ip6"):
        names = [f"{family}tables-nft"]
        # Merely listing would load the legacy table.
        with contextlib.suppress(OSError):
            if "filter" in Path(f"/proc/thread-self/net/{family}_tables_names").read_text():
                names.append(f"{family}tables-legacy")
        yield from filter(find_program, names)
