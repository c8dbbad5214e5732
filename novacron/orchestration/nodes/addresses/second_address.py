"""Adds, changes and removes the node's second address, and saves it with the cluster's settings."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import trio

from novacron.config import cluster_settings
from novacron.config.component import Configuration, apply_changes
from novacron.dwcp.path_choice import lies_in
from novacron.errors import NovaCronError
from novacron.network.second_listener import parse_second_address, why_not_local
from novacron.orchestration.nodes.addresses.faults import find_faults, listed, remedy_for
from novacron.orchestration.nodes.addresses.probe import PathProbe, PathResult
from novacron.parsing.address import host_of
from novacron.security.storage import read_file, write_file
from novacron.vm.errors import VmConflictError, VmInvalidError

KEY: Final = cluster_settings.SECOND_ADDRESS


class SecondAddress:
    """Each change raises a NovaCronError, and then has changed nothing."""

    def __init__(self, probe: PathProbe) -> None:
        self._probe = probe
        self._network = probe.network
        self._changing = trio.Lock()

    async def set(self, text: str, configuration: Configuration, *, force: bool) -> list[str]:
        """Try the address from the peers, and use it. Return what the trial has shown."""
        address = self._parse(text)
        what = f"cannot use {address} as the second address of {self._own_name}"
        async with self._changing:
            await self._check_not_configured(what, configuration)
            self._check_not_needed(what, address)
            notes = self._judge(what, await self._probe.try_address(address), force)
            self._check_not_needed(what, address)  # The trial takes seconds.
            await self._apply(address, configuration)
        return notes

    async def remove(self, configuration: Configuration) -> None:
        what = f"cannot remove the second address of {self._own_name}"
        async with self._changing:
            await self._check_not_configured(what, configuration)
            self._check_not_needed(what, "")
            await self._apply("", configuration)

    @property
    def _own_name(self) -> str:
        return self._network.members.own.name

    def _parse(self, text: str) -> str:
        members = self._network.members
        remedy = "specify the host's IP address on the second network; `ip address` lists them"
        try:
            address = parse_second_address(text, members.own.address)
        except NovaCronError as exc:
            why = exc.why
        else:
            why = self._why_unfit(address) if address else "it is empty"
        if why:
            what = f"cannot use {text.strip()!r} as the second address of {self._own_name}"
            raise VmInvalidError(what, why=why, remedy=remedy)
        return address

    def _why_unfit(self, address: str) -> str:
        members = self._network.members
        first = host_of(members.own.address)
        if address == host_of(self._network.address or ""):
            return "it is the node's first address"
        if lies_in(first, "::/0" if ":" in address else "0.0.0.0/0") is False:
            return f"it is of another IP family than the first address, {first}"
        for member in members.all():
            if address == member.second_address:
                return f"it is the second address of {members.name_of(member.node_id)}"
        return why_not_local(address)

    async def _check_not_configured(self, what: str, configuration: Configuration) -> None:
        """Refuse if the operator's configuration has the key, since it would win at a restart."""
        source = (await configuration.reread()).source(KEY)
        if source.layer != "default" and source.name != str(configuration.data.cluster_settings):
            raise VmConflictError(
                what,
                why=f"{source} sets {KEY}",
                remedy="change it there and run `novacron reload`, or delete it there and run this command again",
            )

    def _check_not_needed(self, what: str, address: str) -> None:
        paths, members = self._network.paths, self._network.members
        if address == paths.own_second:
            return
        dependent = sorted(
            members.name_of(member.node_id)
            for member in members.all()
            if [path.name for path in paths.to(member.node_id) if path.is_up] == ["second"]
        )
        if dependent:
            raise VmConflictError(
                what,
                why=f"{paths.own_second} is its only working path to {listed(dependent, ', ')}",
                remedy="repair the first network; `novacron node address` shows the paths",
            )

    def _judge(self, what: str, results: Sequence[PathResult], force: bool) -> list[str]:
        """Return notes on a trial, or raise if it speaks against the address and not *force*."""
        second_of = self._network.members.second_address_of
        asked = [one for one in results if one.inbound is not None]
        older = [one.peer.name for one in results if one.is_older]
        silent = [one.peer for one in results if one.inbound is None and not one.is_older]
        # A peer without a second address may not be on that network yet, so its failure is none.
        binding = [one for one in asked if one.outbound or (one.inbound and one.inbound.stranger)]
        faults = find_faults(self._own_name, binding)
        obstacles = [one.text for one in faults if one.is_fatal]
        remedies = [remedy_for(one for one in faults if one.is_fatal)]
        if missed := [one.name for one in silent if second_of(one.id) or not asked]:
            obstacles.append(f"unreachable nodes cannot try it: {listed(missed, ', ')}")
            remedies.append("wait until those nodes are back")
        if older and not asked:
            obstacles.append(f"nodes of an earlier release cannot use it: {listed(older, ', ')}")
            remedies.append("upgrade those nodes")
        if obstacles and not force:
            remedy = "; ".join(filter(None, remedies))
            raise VmConflictError(
                what, why=listed(obstacles), remedy=f"{remedy}. --force sets it anyway"
            )
        notes = self._describe_reach(asked)
        if older and asked:
            notes.append(
                f"nodes of an earlier release use only the first address: {listed(older, ', ')}"
            )
        if absent := [one.name for one in silent if one.name not in missed]:
            notes.append(f"not tried from unreachable nodes: {listed(absent, ', ')}")
        if warnings := obstacles + [one.text for one in faults if not one.is_fatal]:
            notes.append(f"warning: {listed(warnings)}")
        return notes

    def _describe_reach(self, asked: Sequence[PathResult]) -> list[str]:
        reached, not_yet = [], []
        for peer, inbound, outbound, _ in asked:
            assert inbound is not None
            if not inbound.why:
                reached.append(f"{peer.name} ({inbound.local_host})")
            elif outbound is None:
                not_yet.append(peer.name)
        notes = [f"reached from {listed(reached, ', ')}"] if reached else []
        if not_yet:
            notes.append(
                f"not reached from nodes without a second address: {listed(not_yet, ', ')}"
            )
        if not any(one.outbound for one in asked):
            notes.append(
                "no path uses it yet; each is tried when another node gets its second address"
            )
        return notes

    async def _apply(self, address: str, configuration: Configuration) -> None:
        """Save first: a node must not come back from a crash without an address that peers use."""
        path = configuration.data.cluster_settings
        with trio.CancelScope(shield=True):
            before = await trio.to_thread.run_sync(read_file, path)
            values = cluster_settings.decode(before)
            if not address and KEY not in values:
                await self._network.set_second_address(None)
                return
            values.pop(KEY, None)
            content = cluster_settings.encode(values | ({KEY: address} if address else {}))
            await trio.to_thread.run_sync(write_file, path, content, 0o644)
            try:
                await self._network.set_second_address(address or None)
            except NovaCronError:
                await trio.to_thread.run_sync(write_file, path, before or b"{}\n", 0o644)
                raise
            # If the files have become invalid meanwhile, the next reload reports it.
            with contextlib.suppress(NovaCronError):
                saved = await configuration.reread()
                configuration.loaded = apply_changes(configuration.loaded, saved, [KEY])
