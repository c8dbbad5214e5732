"""Plans a change: what holds for the VMs that it concerns, before and after."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.promises import effects
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.host.hooks import Hooks
    from novacron.orchestration.host.promises import Change, Scene
    from novacron.orchestration.promises.checker import PromiseChecker
    from novacron.orchestration.promises.known_vms import KnownVms

MAX_EFFECTS: Final = 1000
"""The others are counted. A schedule may cover 10,000 VMs."""
QUORUM_SECONDS: Final = 1.0
DRY_RUN_QUORUM_SECONDS: Final = hang_timeout(3.0)
_HIDDEN_CAUSE: Final = "not all could be checked; an administrator can see why"


class Planner:
    def __init__(self, vms: KnownVms, checker: PromiseChecker, hooks: Hooks) -> None:
        self._hooks = hooks
        self._vms = vms
        self._checker = checker

    async def plan(
        self,
        change: Change,
        may_show: Callable[[str], bool],
        *,
        is_dry_run: bool = False,
        hides_causes: bool = False,
    ) -> responses.Plan:
        """Return the effects of *change* on the VMs whose names the caller *may_show*.

        *hides_causes*: why a VM cannot be checked may name other VMs, or anything on the host.
        """
        # A change does not wait for a quorum that seems to be there, and only briefly for another.
        if (stale := self._checker.why_stale()) or is_dry_run:
            seconds = DRY_RUN_QUORUM_SECONDS if is_dry_run else QUORUM_SECONDS
            stale = await self._checker.confirm_current(seconds)
        before, after = self._checker.scene(), self._checker.scene(change)
        change = after.change
        found = [*map(effects.of_loss, change.losses), *map(effects.of_ending, change.endings)]
        found += self._on_namesakes(change)
        unknown: dict[str, None] = {}
        for id in self._concerned(change, before):
            await trio.lowlevel.checkpoint()
            try:
                found += await self._effects_on(id, before, after, unknown)
            except NovaCronError as exc:
                unknown[exc.what] = None
        found = [effect for effect in found if may_show(effect["vm"])]
        found.sort(key=lambda one: (effects.BY_GRAVITY.index(one["outcome"]), one["vm"].lower()))
        causes = [_HIDDEN_CAUSE] if unknown and hides_causes else [*unknown]
        return {
            "effects": found[:MAX_EFFECTS],
            "omitted": max(0, len(found) - MAX_EFFECTS),
            "refusal": None,
            "unknown": [*dict.fromkeys(filter(None, (*change.unknown, stale, *causes)))],
            "notes": [*change.notes],
        }

    def _concerned(self, change: Change, before: Scene) -> list[VmId]:
        ids = dict.fromkeys([*change.vms, *change.power, *change.concerns])
        for id, changed in change.vms.items():
            for vm in filter(None, (before.vm(id), changed)):
                ids |= dict.fromkeys(self._vms.naming(vm.spec))
                # It also keeps those that it avoids from failing over to its node.
                avoided = (before.related(vm.spec, name) for name in vm.spec.away_from)
                ids |= dict.fromkeys(one.spec.id for one in avoided if one)
                # Its name may decide for which of them an ancestor's backups count.
                for ancestor in vm.spec.ancestors:
                    ids |= dict.fromkeys(self._vms.descendants(ancestor))
        return [id for id in ids if id not in change.successors.values()]

    def _on_namesakes(self, change: Change) -> Iterator[responses.PlanEffect]:
        """Yield the VMs of other sites whose names the change takes here."""
        for name in {*change.new_names, *(vm.spec.name for vm in change.vms.values() if vm)}:
            for other in () if self._vms.named(name) else self._hooks.site_vms_named(name):
                if other.id not in change.vms:
                    yield effects.of_namesake(other)

    async def _effects_on(
        self, id: VmId, before: Scene, after: Scene, unknown: dict[str, None]
    ) -> list[responses.PlanEffect]:
        old, new = before.vm(id), after.vm(after.change.successors.get(id, id))
        if (vm := old or new) is None:
            return []
        change = after.change
        was = await self._checker.check(before, old, change.components) if old else None
        now = await self._checker.check(after, new, change.components) if new else None
        silent = {**(was.unknown if was else {}), **(now.unknown if now else {})}
        unknown |= dict.fromkeys(silent.values())
        # A component that answers only once must not seem to end or begin its promises.
        promises_before, promises_after = (
            [one for name, part in side.parts.items() if name not in silent for one in part]
            if side
            else []
            for side in (was, now)
        )
        if id in change.arriving:
            return [*effects.of_arrival(vm.spec, promises_after)]
        if new is None:
            promises_after = [p for p in promises_before if effects.remains_without_vm(change, p)]
        found = [*effects.of_promises(vm.spec, promises_before, promises_after)]
        if old is not None:
            kept = after.vm(id)
            found += effects.of_hardware(change, old.spec, kept.spec if kept else None)
        return found
