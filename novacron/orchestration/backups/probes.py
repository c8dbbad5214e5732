"""Tries a backup target from every node, ahead of the backups that will need it."""

from __future__ import annotations

from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.backups.library import BackupLibrary
from novacron.orchestration.backups.records import TARGETS
from novacron.orchestration.backups.targets import RESPONSE_SECONDS, responding
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, UnknownRequestError
from novacron.orchestration.frame.setting_trials import try_on_nodes
from novacron.orchestration.host.context import NodeContext
from novacron.record import Record
from novacron.vm.backups.locks import Holder
from novacron.vm.errors import VmError

LOAD_SECONDS: Final = 5.0
MAX_PARALLEL_PROBES: Final = 16
"""Each is a restic process, and any member who saves a schedule starts one."""
PEER_TIMEOUT_SECONDS: Final = RESPONSE_SECONDS + 6
"""Leaves a peer the time to report a silent target, within the doctor's default."""


class ProbeTarget(PeerMessage):
    target: str
    was_changed: bool = False
    """Whether the node must read the record from a quorum, because its replica may lag."""


class Probe(PeerMessage):
    """What one node has found: the repository's id, or an error."""

    repository: str = ""
    code: str = ""
    why: str = ""
    remedy: str = ""


PROBE: Final = PeerCall("backup.probe", ProbeTarget, Probe)


class Survey(Record):
    probes: dict[str, Probe]  # by the node's name
    unchecked: dict[str, str]  # by the node's name, why
    holders: list[Holder]
    free_bytes: int | None


class TargetProbes:
    def __init__(self, library: BackupLibrary, context: NodeContext) -> None:
        self._library = library
        self._own = context.own
        self._peers = context.peers
        self._probing = trio.CapacityLimiter(MAX_PARALLEL_PROBES)
        PROBE.serve(context.peers, self._probe)

    async def target_names(self) -> list[str]:
        await self._library.cluster.load(LOAD_SECONDS)
        return sorted(self._library.targets)

    async def warnings(self, name: str, *, with_causes: bool = True) -> list[str]:
        """Name the nodes that cannot back up to a target. The causes describe their hosts."""
        request, repositories = ProbeTarget(target=name, was_changed=True), {}

        async def attempt(node: Node) -> str:
            if node == self._own:
                probe = await self._probe(node.id, request)
            else:
                probe = await PROBE.call(self._peers, node.id, request)
            if probe.repository:
                repositories[node.name] = probe.repository
                return ""
            cause = "; ".join(filter(None, (probe.why, probe.remedy)))
            return cause if with_causes else "ask an administrator to run `novacron doctor`"

        what = f"backup target {name}"
        found = await try_on_nodes([self._own, *self._peers.all_nodes()], attempt, what)
        own = repositories.get(self._own.name)
        if own and (others := sorted(node for node, id in repositories.items() if id != own)):
            found.append(
                f"{what} is another repository on {', '.join(others)} than on {self._own.name}; mount the same storage on every host"
            )
        return found

    async def survey(self, name: str) -> Survey:
        probes: dict[str, Probe] = {}
        unchecked: dict[str, str] = {}
        request = ProbeTarget(target=name)

        async def ask(node: Node) -> None:
            try:
                with trio.fail_after(PEER_TIMEOUT_SECONDS):
                    probes[node.name] = await PROBE.call(self._peers, node.id, request)
            except UnknownRequestError:
                unchecked[node.name] = "it runs an older NovaCron"
            except VmError as exc:
                unchecked[node.name] = exc.what
            except (NovaCronError, trio.TooSlowError):
                unchecked[node.name] = "it is unreachable"

        holders: list[Holder] = []
        free_bytes = None
        target = await self._library.find_target(name)
        async with trio.open_nursery() as nursery:
            for node in self._peers.all_nodes():
                nursery.start_soon(ask, node)
            own = probes[self._own.name] = await self._probe(self._own.id, request)
            try:
                if own.repository:
                    repository = self._library.repository(target)
                    holders = await repository.locks.holders()
                    free_bytes = await repository.free_bytes()
            except VmError as exc:
                probes[self._own.name] = _failed(exc)
        return Survey(dict(sorted(probes.items())), unchecked, holders, free_bytes)

    async def _probe(self, node: str, request: ProbeTarget) -> Probe:
        if request.was_changed:
            await (await self._library.cluster.start()).read(TARGETS, request.target)
        try:
            target = await self._library.find_target(request.target)
            with responding(target, self._own.name):
                async with self._probing:
                    return Probe(repository=await self._library.repository(target).probe())
        except VmError as exc:
            return _failed(exc)


def _failed(error: VmError) -> Probe:
    return Probe(code=error.code, why=error.why or error.what, remedy=error.remedy)
