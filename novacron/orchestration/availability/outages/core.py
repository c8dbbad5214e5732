"""Decides whether an outage is this host's alone, and what becomes of a VM that it hits. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Literal

from novacron.record import Record

CHECK_SECONDS: Final = 5.0
"""Between checks. One that takes longer counts as failed until it ends."""
FAULT_SECONDS: Final = 20.0
"""From the first failed check until an outage counts."""
STEADY_SECONDS: Final = 10.0
"""How long another host must pass every check to show that the outage is only here."""
RECOVERY_SECONDS: Final = 180.0
"""The same, if that host may have had the fault too. NFS and TCP retry up to two minutes apart, so
hosts recover that long after each other."""
FRESH_SECONDS: Final = 15.0
"""How long another host's check remains evidence."""
MAX_WITNESSES: Final = 6
"""The hosts that are asked in one round, whatever the size of the cluster."""
MIGRATION_ATTEMPTS: Final = 3
"""After that many failures, a VM without its link is restarted elsewhere."""

Kind = Literal["pool", "bridge", "tunnels"]
State = Literal["works", "lost", "unusable", "unknown"]
"""A pool is unusable if it is not mounted or refuses the node. A running QEMU may not notice that."""


class Resource(Record):
    """Something outside the host that VMs need."""

    kind: Kind
    name: str = ""

    @property
    def title(self) -> str:
        if self.kind == "tunnels":
            return "the link that carries private networks"
        return f"pool {self.name}" if self.kind == "pool" else f"the uplink of bridge {self.name}"


TUNNELS: Final = Resource("tunnels")


class Finding(Record):
    """The result of one check."""

    state: State
    why: str = ""
    has_recovered: bool = False
    """Whether the host has had an outage of the resource within :data:`RECOVERY_SECONDS`."""

    @property
    def is_fault(self) -> bool:
        return self.state in ("lost", "unusable")


class _Streak(Record):
    """The checks that another host has passed in a row."""

    since: float
    """When the first had ended."""
    until: float
    """When the last had not begun yet."""


class Outage:
    """A resource that has failed every check on this host since *now*, and the others' evidence.

    With *began_unseen*, it may be older than that, and the other hosts may have shared it.
    """

    def __init__(self, finding: Finding, now: float, *, began_unseen: bool = False) -> None:
        self.finding = finding
        self._prompt_until = float("-inf") if began_unseen else now + FAULT_SECONDS
        self._failed_at = now
        self._lasted_seconds = 0.0
        self._streaks: dict[str, _Streak] = {}
        self._doubted: set[str] = set()

    def note_failure(self, finding: Finding, now: float) -> None:
        """Count another failed check. Time in which this node has stalled does not count."""
        self._lasted_seconds += min(now - self._failed_at, CHECK_SECONDS)
        self.finding, self._failed_at = finding, now

    @property
    def has_lasted(self) -> bool:
        return self._lasted_seconds >= FAULT_SECONDS

    def note_evidence(self, node: str, finding: Finding, asked_at: float, now: float) -> None:
        """Record a check that *node* has begun after it was asked."""
        if finding.is_fault or finding.has_recovered:
            self._doubted.add(node)
        streak = self._streaks.pop(node, None)
        if finding.state != "works":
            return
        if streak is None or asked_at - streak.until > FRESH_SECONDS:
            self._streaks[node] = _Streak(now, asked_at)
        else:
            self._streaks[node] = _Streak(streak.since, max(streak.until, asked_at))

    def _has_passed_for(self, node: str, seconds: float, now: float) -> bool:
        streak = self._streaks.get(node)
        if streak is None or now - streak.until > FRESH_SECONDS:
            return False
        return max(0.0, streak.until - streak.since) >= seconds

    def is_only_here(self, now: float) -> bool:
        """Return whether another host has had the resource for long enough while this one has not."""
        return any(
            self._has_passed_for(node, self._proof_seconds(node), now) for node in self._streaks
        )

    def _proof_seconds(self, node: str) -> float:
        is_prompt = self._streaks[node].since <= self._prompt_until
        return STEADY_SECONDS if is_prompt and node not in self._doubted else RECOVERY_SECONDS

    def proof_time(self, now: float) -> float | None:
        """Return by when :meth:`is_only_here` holds if the hosts that pass their checks go on so."""
        return min(
            (
                streak.since + self._proof_seconds(node) + FRESH_SECONDS
                for node, streak in self._streaks.items()
                if now - streak.until <= FRESH_SECONDS
            ),
            default=None,
        )

    def is_ruled_out(self, node: str, now: float) -> bool:
        """Return whether *node* has had the fault too recently to get VMs, so that none bounces."""
        return node in self._doubted and not self._has_passed_for(node, RECOVERY_SECONDS, now)

    def fit_time(self, node: str, now: float) -> float | None:
        """Return by when :meth:`works_on` holds if *node* keeps passing its checks."""
        streak = self._streaks.get(node)
        if streak is None or now - streak.until > FRESH_SECONDS:
            return None
        return streak.since + RECOVERY_SECONDS + FRESH_SECONDS

    def works_on(self, node: str, now: float) -> bool:
        return self._has_passed_for(node, 0.0, now) and not self.is_ruled_out(node, now)

    def choose_witnesses(self, shuffled: Sequence[str]) -> list[str]:
        """Return whom to ask next: those that are closest to a proof, and a few at random."""
        passing = [node for node in shuffled if node in self._streaks]
        passing.sort(key=lambda node: (node in self._doubted, self._streaks[node].since))
        kept = passing[: MAX_WITNESSES // 2]
        return [*kept, *(node for node in shuffled if node not in kept)][:MAX_WITNESSES]


class VmFacts(Record):
    needs: Sequence[Resource]
    is_running: bool = True
    fails_over: bool = True
    hindrance: str = ""
    """Why it must not leave now, such as a task."""
    why_no_migration: str = ""
    """Why a migration has to wait."""
    why_no_restart: str = ""
    failed_migrations: int = 0


class Decision(Record):
    action: Literal["stay", "migrate", "restart"]
    causes: Sequence[Resource]
    """What the VM lacks here. Unless it stays, the next host must have those."""
    why_it_stays: str = ""


def decide(vm: VmFacts, outages: Mapping[Resource, Outage], now: float) -> Decision | None:
    """Return what to do about a VM; None while no outage has hit it for long enough."""
    hits = [
        one
        for one in vm.needs
        if one in outages and (outages[one].finding.state == "lost" or not vm.is_running)
    ]
    lasting = [one for one in hits if outages[one].has_lasted]
    if not lasting:
        return None
    if not vm.fails_over:
        return Decision("stay", lasting, "it has no fail-over")
    if vm.hindrance:
        return Decision("stay", lasting, vm.hindrance)
    local = [one for one in lasting if outages[one].is_only_here(now)]
    # Without a pool, a migration cannot flush the disks, and a restart needs it on the next host.
    pools = [one for one in hits if one.kind == "pool"]
    if unproven := [one for one in pools if one not in local] or ([] if local else lasting):
        title = unproven[0].title
        return Decision("stay", lasting, f"no other host has shown that {title} works there")
    can_restart = not vm.why_no_restart
    if pools or (can_restart and vm.failed_migrations >= MIGRATION_ATTEMPTS):
        return Decision("restart" if can_restart else "stay", local, vm.why_no_restart)
    return Decision("stay" if vm.why_no_migration else "migrate", local, vm.why_no_migration)


def judge_tunnels(first_up: int, reachable: int) -> Finding:
    """Judge the first network by the *reachable* peers, of which it leads to *first_up*."""
    if not reachable:
        return Finding("unknown", "no other node is reachable")
    if 2 * first_up >= reachable:
        return Finding("works")
    return Finding("lost", f"the first address reaches {first_up} of {reachable} other nodes")
