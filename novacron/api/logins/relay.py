"""Passes a call about users or logins to a voter, which alone may write their records.

Unlike a forwarded call, it carries the caller's own proof, and the voter's gate checks that again.
So the key of a node that does not vote cannot make anyone an administrator.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

import trio
from pydantic import BaseModel, Field, JsonValue, ValidationError

from novacron.api.errors import UnauthenticatedError
from novacron.api.logins.accounts import Accounts, no_quorum_error
from novacron.api.logins.errors import LoginThrottledError
from novacron.cluster.state.errors import StateUnknownError
from novacron.cluster.state.store import Revision
from novacron.errors import NetworkError, NovaCronError, RateLimitedError
from novacron.network.errors import RequestFailedError
from novacron.network.session import STATUS_STARTING, STATUS_UNKNOWN_METHOD
from novacron.orchestration.peer_calls import PeerMessage
from novacron.orchestration.peers import MAX_SILENT_PINGS
from novacron.security.access.token_policy import PREFIX as NODE_TOKEN_PREFIX

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService
    from novacron.network import Network

METHOD: Final = "login.relay"
TIMEOUT_SECONDS: Final = 25.0
"""Shorter than ``api.request_timeout``, so that the caller learns which voter timed out."""
DIAL_TIMEOUT_SECONDS: Final = 2.0
CATCH_UP_SECONDS: Final = 2.0
MAX_CONCURRENT_CALLS: Final = 8
"""Of each kind: together well below a session's limit of requests, which others need too."""


class RelayedRequest(PeerMessage):
    name: str  # Of the operation.
    request: dict[str, JsonValue] = Field(repr=False)
    credential: str = Field(pattern="^[!-~]*$", repr=False)  # Empty for a public operation.
    address: str = Field(max_length=100)  # The client's.


class RelayedResponse(PeerMessage):
    status: int
    body: dict[str, JsonValue] = Field(repr=False)
    retry_after: float = 0.0
    revision: tuple[int, int] | None = None  # Of the change, if there was one.


class VoterRelay:
    def __init__(self, accounts: Accounts, network: Network | None) -> None:
        self._accounts = accounts
        self._network = network
        # Neither strangers nor a slow provider may delay the other kinds of calls.
        self._lanes: defaultdict[tuple[bool, bool], trio.CapacityLimiter] = defaultdict(
            lambda: trio.CapacityLimiter(MAX_CONCURRENT_CALLS)
        )

    async def call(
        self, name: str, request: BaseModel, credential: str, address: str, *, first: bool
    ) -> dict[str, JsonValue] | None:
        """Return a voter's response to the operation *name*, or None if this node is to serve it.

        With *first*, even a voter passes it to the first one in a fixed order, which thus counts all
        failed guesses.
        """
        service, network = await self._accounts.load(), self._network
        if service is None or network is None or credential.startswith(f"{NODE_TOKEN_PREFIX}_"):
            return None
        if service.collections.is_voter() and not first:
            return None
        fields = request.model_dump(mode="json", exclude_unset=True)
        message = RelayedRequest(name=name, request=fields, credential=credential, address=address)
        why = "no voter is reachable"
        for voter in _voters_in_order(service, network):
            if voter == service.node_id:
                return None
            try:
                async with self._lanes[bool(credential), first]:
                    response = await _send(network, voter, message)
            except RequestFailedError as exc:
                if exc.status not in (STATUS_STARTING, STATUS_UNKNOWN_METHOD):
                    raise _unanswered_error(service.display_name(voter), exc.what) from exc
                why = "the reachable voters are starting, or run a release without logins"
                continue
            except NetworkError as exc:
                raise _unanswered_error(service.display_name(voter), exc.what) from exc
            except ValidationError:
                raise _unanswered_error(service.display_name(voter), "invalid response") from None
            if response is None:
                continue
            if response.revision is not None:
                # The caller's next request to this node must see the change.
                with trio.move_on_after(CATCH_UP_SECONDS):
                    await service.collections.wait_for(Revision(*response.revision))
            if response.status >= 400:
                raise _error_from(response)
            return response.body
        if service.collections.is_voter():
            return None
        raise no_quorum_error(why)


def _voters_in_order(service: ClusterStateService, network: Network) -> list[str]:
    """Return the voters by id, but those last that this node does not hear from."""
    if service.external:
        voters = [node["node_id"] for node in network.nodes()]
    else:
        voters = list(service.voter_list.current.nodes) if service.voter_list.current else []
    now = trio.current_time()
    heard = {service.node_id} | {
        session.node_id
        for session in network.sessions()
        if session.protocol.idle_seconds(now)
        < MAX_SILENT_PINGS * session.protocol.local.ping_interval
    }
    return sorted(voters, key=lambda voter: (voter not in heard, voter))


async def _send(network: Network, voter: str, message: RelayedRequest) -> RelayedResponse | None:
    """Return the voter's response, or None if nothing could be sent."""
    session = network.session(voter)
    if session is None:
        with trio.move_on_after(DIAL_TIMEOUT_SECONDS):
            try:
                session = await network.reach(voter)
            except NetworkError:
                return None
    if session is None:
        return None
    body = await session.request(METHOD, message.model_dump_json().encode(), within=TIMEOUT_SECONDS)
    return RelayedResponse.model_validate_json(body)


def _unanswered_error(voter: str, why: str) -> StateUnknownError:
    return StateUnknownError(
        f"the voter {voter} did not respond",
        why=why,
        remedy="try again; a change may have been made. Existing logins and tokens still work",
    )


def _error_from(response: RelayedResponse) -> NovaCronError:
    """Return the error that the voter's problem document describes."""
    from novacron.orchestration.nodes.forwarder import error_from_problem

    what, _, why = str(response.body.get("detail")).partition(": ")
    code, remedy, key = (str(response.body.get(name) or "") for name in ("code", "remedy", "key"))
    if response.status == 401:
        return UnauthenticatedError(what, why=why, remedy=remedy)
    if response.retry_after and response.status == 429:
        kind = LoginThrottledError if code == LoginThrottledError.code else RateLimitedError
        return kind(what, retry_after=response.retry_after, why=why, remedy=remedy, key=key)
    fields = {"code": code, "what": what, "why": why, "remedy": remedy, "key": key}
    return error_from_problem({"status": response.status, **fields})
