"""Keeps a change from ending a VM's replication or fail-over while other nodes run older releases."""

from __future__ import annotations

from collections.abc import Sequence

from novacron.orchestration.host.hooks import Hooks, PeerRelease
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.settings import FREEZE_SETTINGS
from novacron.vm.spec import Vm
from novacron.vm.versions import (
    FENCE_SPEC_VERSION,
    SPEC_VERSION,
    WINDOWS_SPEC_VERSION,
    check_receiver,
    required_version,
)


class MixedReleases:
    """Judges by what the other nodes last reported; one that never did counts as up to date."""

    def __init__(self, hooks: Hooks) -> None:
        self._hooks = hooks

    def check_change(self, before: Vm, after: Vm) -> None:
        """Raise VmConflictError if the nodes that protect *before* could not take *after* over."""
        if not (protection := _protection(after)):
            return
        peers = self._protecting_peers(after)
        if not _all_too_old(peers, after) or (_protection(before) and _all_too_old(peers, before)):
            return
        newest = max(peers, key=lambda one: one.spec_version)
        try:
            check_receiver(_without_snapshots(after), newest.spec_version, "", newest.name)
        except VmUnavailableError as exc:
            raise VmConflictError(
                f"this change would leave {before.name} without {protection}",
                why=exc.why,
                remedy=f"upgrade {newest.name} first, or {_how_to_give_up(after)}",
            ) from exc

    async def check_freeze_change(self, before: Vm, after: Vm) -> None:
        """Raise VmConflictError if turning a freeze off would end the VM's rounds to another site.

        Releases up to 290191266 would forget the setting, so they get no round of such a VM.
        """
        turns_off = any(getattr(before, one) and not getattr(after, one) for one in FREEZE_SETTINGS)
        if (
            turns_off
            and required_version(_without_snapshots(before)) < WINDOWS_SPEC_VERSION
            and self._hooks.site_round_seconds(after)
            and await self._hooks.sites_support(WINDOWS_SPEC_VERSION) is False
        ):
            raise VmConflictError(
                f"cannot turn off freezing for {before.name}, which is copied to another site",
                why="a paired site runs an older release, which can take no round of such a VM",
                remedy="upgrade that site first, or end the VM's protection with `novacron site unprotect`",
            )

    def check_migration(self, vm: Vm, node_id: str) -> None:
        """Raise VmConflictError if that node's release would drop the protection of *vm*."""
        for peer in self._peers() if _protection(vm) else ():
            if peer.id == node_id and not peer.protects_vms:
                raise VmConflictError(
                    f"a migration to {peer.name} would leave {vm.name} without {_protection(vm)}",
                    why=f"the release on {peer.name} has neither replicas nor fail-over",
                    remedy=f"upgrade {peer.name} first, or {_how_to_give_up(vm)}",
                )
        if vm.wanted == "running" and vm.taken is not None and not vm.taken.locks:
            for peer in self._peers():
                if peer.id == node_id and peer.spec_version < FENCE_SPEC_VERSION:
                    raise VmConflictError(
                        f"cannot migrate {vm.name} to {peer.name} yet",
                        why=f"the file server still has the locks of {vm.taken.node_name}, and the release on {peer.name} cannot run the VM without them",
                        remedy=f"wait until those locks have expired, or upgrade {peer.name}",
                    )

    async def all_support(self, version: int) -> bool | None:
        """Return whether a VM may get, unasked, what needs spec *version*.

        It could not go to an older node or paired site. None: one has not reported its release.
        """
        peers = self._peers()
        if any(one.spec_version < version for one in peers):
            return False
        if not all(one.has_reported for one in peers):
            return None
        return await self._hooks.sites_support(version)

    def has_older_node(self, version: int) -> bool:
        return any(one.spec_version < version for one in self._peers())

    async def any_is_older(self, version: int) -> bool:
        """Return whether a node or a paired site is known to lack spec *version*."""
        if self.has_older_node(version):
            return True
        return await self._hooks.sites_support(version) is False

    def why_exposed(self, vm: Vm) -> str:
        """Return why other nodes' releases keep *vm* from failing over, or an empty string."""
        if vm.on_node_loss == "restart" and _all_too_old(self._peers(), vm):
            return "every other node's release is too old for the VM's settings"
        return ""

    def _peers(self) -> Sequence[PeerRelease]:
        releases = self._hooks.peer_releases.loaded
        return () if releases is None else releases()

    def _protecting_peers(self, vm: Vm) -> Sequence[PeerRelease]:
        """Return the holder of the replica, since a new one needs a full copy; else all nodes."""
        leases, peers = self._hooks.leases.loaded, self._peers()
        replica = leases.replica(vm) if leases is not None else None
        return [one for one in peers if replica and one.name == replica["node"]] or peers


def note_on_generation_id(name: str) -> str:
    """Return what to tell of a new VM for which :meth:`MixedReleases.all_support` gave None."""
    return (
        "the VM has no generation ID, because a node or paired site has not reported its release; "
        f"add one with `novacron vm edit {name} --vmgenid` and a restart"
    )


def _all_too_old(peers: Sequence[PeerRelease], vm: Vm) -> bool:
    newest = max((one.spec_version for one in peers), default=SPEC_VERSION)
    return newest < SPEC_VERSION and newest < required_version(_without_snapshots(vm))


def _without_snapshots(vm: Vm) -> Vm:
    """A replica has no snapshots, so what only they use does not count for a replicated VM."""
    return vm.model_copy(update={"snapshots": ()}) if vm.replicate_seconds else vm


def _protection(vm: Vm) -> str:
    kinds = {"replication": vm.replicate_seconds, "fail-over": vm.on_node_loss == "restart"}
    return " and ".join(name for name, is_on in kinds.items() if is_on)


def _how_to_give_up(vm: Vm) -> str:
    options = {
        "--replicate off": vm.replicate_seconds,
        "--on-node-loss wait": vm.on_node_loss == "restart",
    }
    chosen = " ".join(option for option, is_on in options.items() if is_on)
    return f"do without: novacron vm edit {vm.name} {chosen}"
