"""Reports what holds for VMs. A VM's own node knows most about it, and so is asked."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from novacron.cluster.state.store import Revision
from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Peers, UnknownRequestError
from novacron.orchestration.host.promises import FailoverOutcome, Promise, Scene
from novacron.orchestration.promises.checker import PromiseChecker
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses

VMS_PER_CALL: Final = 200
NODE_SECONDS: Final = hang_timeout(8.0)
"""For all VMs of one node."""
_ORDER: Final = (
    *("failover", "replica", "schedule", "backup", "site_copy", "delete_protection"),
    *("autostart", "start_order", "near", "away_from", "port"),
)
Forecast = Mapping[VmId, FailoverOutcome]


class PromisesRequest(PeerMessage):
    ids: tuple[VmId, ...]
    forecast: dict[VmId, tuple[str, str]] = {}  # noqa: RUF012
    """The fields of :class:`FailoverOutcome`, by VM id."""
    revision: tuple[int, int] | None = None
    """The last change of a record by the asking node, which the report must account for."""


class PromisesResponse(PeerMessage):
    vms: dict[VmId, dict[str, Any]]
    """Passed on unparsed: a later release may know more kinds of promises."""


PROMISES: Final = PeerCall("vm.promises", PromisesRequest, PromisesResponse)


def to_json(promise: Promise) -> responses.VmPromise:
    asked = " ".join(filter(None, (promise.title.removeprefix("its "), promise.terms)))
    return {
        "kind": promise.kind,
        "subject": promise.subject,
        "holds": promise.holds,
        "text": ": ".join(filter(None, (asked, promise.facts))),
        "why": promise.why,
        "remedy": promise.remedy,
    }


def _rank(promise: Promise) -> int:
    return _ORDER.index(promise.kind) if promise.kind in _ORDER else len(_ORDER)


class PromiseReports:
    def __init__(self, checker: PromiseChecker, peers: Peers) -> None:
        self._checker = checker
        self._peers = peers
        PROMISES.serve(peers, self._serve)

    async def of_vm(self, id: VmId) -> responses.VmPromises:
        """Return what holds for a VM of any node, by what this node knows."""
        return await self._report(self._checker.scene(), id)

    async def _report(self, scene: Scene, id: VmId) -> responses.VmPromises:
        if self._checker.lacks_records:
            return {"promises": [], "unchecked": ["the node has yet to load the cluster's records"]}
        try:
            if (vm := scene.vm(id)) is None:
                return {"promises": [], "unchecked": ["the cluster state has no record of the VM"]}
        except NovaCronError as exc:
            return {"promises": [], "unchecked": [str(exc)]}
        checked = await self._checker.check(scene, vm)
        promises = sorted(checked.promises, key=_rank)
        return {"promises": [*map(to_json, promises)], "unchecked": [*checked.unknown.values()]}

    async def of_vms(
        self, ids: Sequence[VmId], forecast: Forecast
    ) -> dict[VmId, responses.VmPromises]:
        """Like :meth:`of_vm`, with the *forecast* of their fail-overs."""
        found = {}
        for id in ids:
            await trio.lowlevel.checkpoint()
            found[id] = await self._report(self._checker.scene(forecast=forecast), id)
        return found

    async def from_nodes(
        self, by_node: Mapping[str, Sequence[VmId]], forecast: Forecast
    ) -> tuple[dict[VmId, responses.VmPromises], dict[str, str]]:
        """Ask other nodes about their VMs; also return, by node id, why some did not tell.

        This node judges the VMs of those.
        """
        found: dict[VmId, responses.VmPromises] = {}
        revision = self._checker.last_commit

        async def ask(node: str) -> None:
            for start in range(0, len(by_node[node]), VMS_PER_CALL):
                ids = tuple(by_node[node][start : start + VMS_PER_CALL])
                outcomes = {id: (one.node, one.why) for id in ids if (one := forecast.get(id))}
                request = PromisesRequest(ids=ids, forecast=outcomes, revision=revision)
                response = await PROMISES.call(self._peers, node, request)
                for id, report in response.vms.items():
                    found[id] = cast("responses.VmPromises", report)

        _, failures = await ask_each(by_node, ask, limit_seconds=NODE_SECONDS)
        rest = [id for ids in by_node.values() for id in ids if id not in found]
        found |= await self.of_vms(rest, forecast)
        return found, {
            # Release 290191266 lacks the call.
            node: "runs an older release"
            if isinstance(exc, UnknownRequestError)
            else "has failed to report"
            for node, exc in failures.items()
        }

    async def _serve(self, node: str, request: PromisesRequest) -> PromisesResponse:
        await self._checker.wait_for_records(
            Revision(*request.revision) if request.revision else None
        )
        forecast = {id: FailoverOutcome(*one) for id, one in request.forecast.items()}
        found = await self.of_vms(request.ids, forecast)
        return PromisesResponse(vms={id: {**one} for id, one in found.items()})
