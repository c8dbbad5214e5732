"""The one function that says what holds for a VM."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.host.promises import (
    Change,
    FailoverOutcome,
    PlacedVm,
    Promise,
    PromisePart,
    Scene,
)
from novacron.orchestration.promises.scenes import ChangedScene
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.record import Record
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron.cluster.state.store import Revision
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.host.hooks import Hook
    from novacron.orchestration.promises.known_vms import KnownVms

CATCH_UP_SECONDS: Final = 1.0
_NO_QUORUM: Final = (
    "this node has no quorum, so schedules, protections and the VMs of other nodes may have changed "
    "unseen, and a fail-over or `vm recover` may lack what changes here until the quorum returns"
)


class Checked(Record):
    """The promises to one VM, by the component that makes them."""

    parts: Mapping[str, list[Promise]]
    unknown: Mapping[str, str]
    """A sentence for each component that could not answer."""

    @property
    def promises(self) -> list[Promise]:
        return [promise for part in self.parts.values() for promise in part]


class PromiseChecker:
    def __init__(
        self, vms: KnownVms, cluster: ClusterRecords, parts: Mapping[str, Hook[PromisePart]]
    ) -> None:
        self._vms = vms
        self._cluster = cluster
        self._parts = parts

    def scene(
        self, change: Change | None = None, forecast: Mapping[VmId, FailoverOutcome] | None = None
    ) -> Scene:
        """Return the present, or what *change* would make of it."""
        change = change or Change()
        if change.edited:
            edited = {vm.id: self._vms.here(vm) for vm in change.edited}
            change = change._replace(vms={**change.vms, **edited}, edited=())
        return ChangedScene(self._vms, self._cluster, change, forecast or {})

    async def check(self, scene: Scene, vm: PlacedVm, components: Collection[str] = ()) -> Checked:
        """Return what was asked for *vm*, and whether each holds in *scene*."""
        parts, unknown = {}, {}
        for name, hook in self._parts.items():
            if components and name not in components:
                continue
            try:
                if hook.is_down:
                    raise hook.unavailable_error()
                part = hook.loaded or await hook.use()
                parts[name] = [*await part(scene, vm)]
            except NovaCronError as exc:
                unknown[name] = f"cannot check what component {name} promises: {exc}"
        return Checked(parts, unknown)

    @property
    def lacks_records(self) -> bool:
        """Whether the cluster's records, such as networks and schedules, would seem not to exist."""
        return self._cluster.is_starting

    @property
    def last_commit(self) -> Revision | None:
        """Of this node's latest change to a record, such as a correction by a target's listing."""
        return collections.last_commit if (collections := self._cluster.started) else None

    async def wait_for_records(self, revision: Revision | None) -> None:
        """Wait until they are loaded, and briefly until they have all up to *revision*."""
        if collections := await self._cluster.load():
            with trio.move_on_after(CATCH_UP_SECONDS):
                await collections.catch_up(revision)

    def why_stale(self) -> str:
        """Return why this node's copy of the cluster's records may be out of date, if it may."""
        service = self._cluster.service
        is_current = self._cluster.is_complete and not (service and service.lacks_quorum)
        return "" if is_current else _NO_QUORUM

    async def confirm_current(self, within_seconds: float) -> str:
        """Like :meth:`why_stale`, but by asking a quorum."""
        if not self._cluster.is_in_cluster:
            return ""
        with trio.move_on_after(within_seconds), suppress(StateError):
            await self._cluster.wait_synchronized()
            collections = await self._cluster.loaded(within_seconds)
            await collections.read(PROJECTS, DEFAULT_PROJECT, within=within_seconds)
            return ""
        return _NO_QUORUM
