"""The calls of a node in an outage. Earlier releases lack them, and so give no evidence."""

from __future__ import annotations

from typing import Final

from pydantic import Field

from novacron.orchestration.availability.outages.core import Kind, State
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.units import VmId

MAX_RESOURCES: Final = 64
MAX_VMS: Final = 16
EXPECT_TIMEOUT_SECONDS: Final = 15.0
"""With the surrender itself, it stays below the time for which the other node expects the VMs."""


class ReachRequest(PeerMessage):
    """Check these resources, each given by its kind and name, beginning now."""

    resources: tuple[tuple[Kind, str], ...] = Field(max_length=MAX_RESOURCES)


class Reach(PeerMessage):
    state: State
    why: str = ""
    has_recovered: bool = False


class ReachResponse(PeerMessage):
    findings: tuple[Reach, ...]
    """In the order of the request."""


class ExpectRequest(PeerMessage):
    """Take these VMs over once the caller has surrendered them."""

    specs: dict[VmId, str] = Field(max_length=MAX_VMS)


class ExpectResponse(PeerMessage):
    refusals: dict[str, str]
    """By VM id. The node has room for all the others."""


REACH: Final = PeerCall("host.reach", ReachRequest, ReachResponse)
EXPECT: Final = PeerCall("vm.expect", ExpectRequest, ExpectResponse)
