"""Checks a peer's VM spec version first: an older release would silently drop unknown fields."""

from __future__ import annotations

from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.vm.errors import VmUnavailableError
from novacron.vm.spec import Vm
from novacron.vm.versions import FIRST_SPEC_VERSION, SPEC_VERSION, check_receiver, required_version


class SpecUnsupportedError(VmUnavailableError):
    """The peer's release would lose settings of the VM; unlike other errors, a retry cannot help."""


class SpecVersion(PeerMessage):
    version: int


SPEC_VERSION_CALL = PeerCall("vm.spec_version", Empty, SpecVersion)


def serve_spec_version(peers: Peers) -> None:
    """Register the handler that tells peers which VM spec version this node supports."""

    async def report_spec_version(node: str, request: Empty) -> SpecVersion:
        return SpecVersion(version=SPEC_VERSION)

    SPEC_VERSION_CALL.serve(peers, report_spec_version)


async def check_spec_supported(peers: Peers, node: Node, vm: Vm, what: str) -> None:
    """Raise SpecUnsupportedError (*what*) if the release of *node* lacks settings of *vm*.

    Raises VmError or NetworkError if the node does not tell, for example while it is starting.
    """
    if required_version(vm) == FIRST_SPEC_VERSION:
        return
    try:
        version = (await SPEC_VERSION_CALL.call(peers, node.id, Empty())).version
    except UnknownRequestError:
        version = FIRST_SPEC_VERSION
    try:
        check_receiver(vm, version, what, node.name)
    except VmUnavailableError as exc:
        raise SpecUnsupportedError(exc.what, why=exc.why, remedy=exc.remedy) from exc
