"""Passes a call about users or logins to a voter, which alone may write their records.

Unlike a forwarded call, it carries the caller's own proof, and the voter's gate checks that again.
So a node's key alone is no proof. The voter does take the node's word for the client's address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

import trio
from pydantic import BaseModel, Field, JsonValue, ValidationError

from novacron.api.errors import UnauthenticatedError
from novacron.api.logins.accounts import Accounts, no_quorum_error
from novacron.api.logins.errors import (
    LoginBusyError,
    LoginEndedError,
    LoginThrottledError,
    LoginUnavailableError,
    ProviderUnavailableError,
)
from novacron.api.logins.lanes import Lanes
from novacron.api.logins.records import CREDENTIALS
from novacron.api.logins.throttle import standing_of
from novacron.cluster.state.errors import StateUnknownError
from novacron.cluster.state.store import Revision
from novacron.errors import NetworkError, NovaCronError, RateLimitedError
from novacron.network.errors import RequestFailedError
from novacron.network.session import STATUS_STARTING, STATUS_UNKNOWN_METHOD
from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.orchestration.frame.peers import MAX_SILENT_PINGS
from novacron.orchestration.nodes.calls import IF_MATCH, IF_NONE_MATCH
from novacron.orchestration.nodes.forwarder import error_from_problem
from novacron.pacing.rates import address_key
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
MAX_WAITING_CALLS: Final = 16  # Of each kind.
PER_CALLER: Final = (2, 32)
"""The calls of one user or address that are sent at a time, and those that may wait."""
_UNPARSED: Final = "cannot parse a request that another node passed to this voter"
"""How a voter refuses an operation that its release lacks; it has then changed nothing."""
FOR_DIRECTORY: Final = "directory:"
"""Precedes the name of a call with the directory's password, which an earlier release would call wrong."""
NEXT_VOTER_SECONDS: Final = 12.0
"""After this, no further voter is tried: without a quorum, each takes seconds to say so."""


class Caller(Protocol):
    """What the relay needs of an operation's caller, whose text is their name."""

    credential: str
    source: str
    if_match: tuple[str, ...]
    if_none_match: bool
    etag: str

    def note_refusal(self, error: NovaCronError) -> None: ...


class RelayedRequest(PeerMessage):
    name: str  # Of the operation.
    request: dict[str, JsonValue] = Field(repr=False)
    credential: str = Field(pattern="^[!-~]*$", repr=False)  # Empty for a public operation.
    address: str = Field(max_length=100)  # The client's.
    if_match: tuple[str, ...] = ()


class RelayedResponse(PeerMessage):
    status: int
    body: dict[str, JsonValue] = Field(repr=False)
    retry_after: float = 0.0
    revision: tuple[int, int] | None = None  # Of the change, if there was one.
    etag: str = Field("", pattern="^[0-9a-f]*$")


class VoterRelay:
    def __init__(self, accounts: Accounts, network: Network | None) -> None:
        self._accounts = accounts
        self._network = network
        self._kinds = Lanes(MAX_CONCURRENT_CALLS, MAX_WAITING_CALLS, "calls to a voter")
        self._callers = Lanes(*PER_CALLER, "calls of the same user or address")

    async def call(
        self, name: str, request: BaseModel, caller: Caller, *, first: bool
    ) -> dict[str, JsonValue] | None:
        """Return a voter's response to the operation *name*, or None if this node is to serve it.

        With *first*, even a voter passes it to the first one in a fixed order, which thus counts all
        failed guesses.
        """
        service, network, credential = await self._accounts.load(), self._network, caller.credential
        if service is None or network is None or credential.startswith(f"{NODE_TOKEN_PREFIX}_"):
            return None
        if service.collections.is_voter() and not first:
            return None
        fields = request.model_dump(mode="json", exclude_unset=True)
        prefix = IF_MATCH if caller.if_match else IF_NONE_MATCH if caller.if_none_match else ""
        user = fields.get("user") if name == "login.password" else str(caller).removeprefix("user:")
        if name in ("login.password", "account.change") and self._accounts.is_for_directory(
            str(user)
        ):
            prefix += FOR_DIRECTORY
        message = RelayedRequest(
            # An earlier release would ignore the condition, and so must not know the name.
            name=prefix + name,
            request=fields,
            credential=credential,
            address=caller.source,
            if_match=caller.if_match,
        )
        try:
            response = await self._ask_voters(service, network, message, caller)
        except LoginBusyError as exc:
            caller.note_refusal(exc)
            raise
        if response is None:
            return None
        if response.revision is not None:
            # The caller's next request to this node must see the change.
            with trio.move_on_after(CATCH_UP_SECONDS):
                await service.collections.catch_up(Revision(*response.revision))
        if response.status < 400:
            caller.etag = response.etag
            return response.body
        error = _error_from(response)
        if response.status in (403, 429):
            caller.note_refusal(error)
        raise error

    async def _ask_voters(
        self,
        service: ClusterStateService,
        network: Network,
        message: RelayedRequest,
        caller: Caller,
    ) -> RelayedResponse | None:
        """Return the response of the first voter that can serve *message*; None if that is this node."""
        kind, sender = self._lane_of(message, caller)
        why, failure, outdated = "no voter is reachable", None, ""
        give_up_at = trio.current_time() + NEXT_VOTER_SECONDS
        for voter in _voters_in_order(service, network):
            if failure is not None and trio.current_time() > give_up_at:
                return failure
            if voter == service.node_id:
                return None
            try:
                async with self._callers.enter((kind, sender)), self._kinds.enter(kind):
                    response = await _send(network, voter, message)
            except RequestFailedError as exc:
                if _UNPARSED in exc.why:
                    outdated = service.display_name(voter)
                    continue
                if exc.status not in (STATUS_STARTING, STATUS_UNKNOWN_METHOD):
                    raise _unanswered_error(service.display_name(voter), exc.what) from exc
                why = "the reachable voters are starting, or run a release without logins"
                continue
            except NetworkError as exc:
                raise _unanswered_error(service.display_name(voter), exc.what) from exc
            except ValidationError:
                raise _unanswered_error(service.display_name(voter), "invalid response") from None
            if response is not None and not _may_succeed_elsewhere(message, response):
                return response
            failure = failure or response
        if failure is None and not service.collections.is_voter():
            if outdated:
                raise LoginUnavailableError(
                    f"the voter {outdated} cannot do this",
                    why="it runs an earlier release, and no other voter is reachable",
                    remedy="upgrade the voters",
                )
            raise no_quorum_error(why)
        return failure

    def _lane_of(self, message: RelayedRequest, caller: Caller) -> tuple[str, str]:
        """Return the kind of a call and its sender. Strangers and a slow source delay no other kind."""
        if FOR_DIRECTORY in message.name:
            return "directory", address_key(message.address)
        if message.name == "account.change":
            return "known", str(caller)
        if message.credential:
            return "authenticated", str(caller)
        if message.name != "login.password":
            return "provider", address_key(message.address)
        user, code = (str(message.request.get(field, "")) for field in ("user", "code"))
        standing = standing_of(self._accounts.view(CREDENTIALS).get(user), code, message.address)
        if standing == "stranger":
            return "stranger", address_key(message.address)
        return "known", f"{user} {standing}"


def _may_succeed_elsewhere(message: RelayedRequest, response: RelayedResponse) -> bool:
    """Return whether the voter itself is at fault, and has changed nothing."""
    return (
        response.status == 503
        and "outcome" not in response.body
        # Passing a flood on would give it the budgets of every voter.
        and response.body.get("code") not in (LoginBusyError.code, ProviderUnavailableError.code)
        # The provider's code works only once.
        and not message.name.endswith(".finish")
    )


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
    what, _, why = str(response.body.get("detail")).partition(": ")
    code, remedy, key = (str(response.body.get(name) or "") for name in ("code", "remedy", "key"))
    if response.status == 401:
        denial = LoginEndedError if code == LoginEndedError.code else UnauthenticatedError
        return denial(what, why=why, remedy=remedy)
    if response.retry_after and response.status == 429:
        kind = LoginThrottledError if code == LoginThrottledError.code else RateLimitedError
        return kind(what, retry_after=response.retry_after, why=why, remedy=remedy, key=key)
    fields = {"code": code, "what": what, "why": why, "remedy": remedy, "key": key}
    return error_from_problem(
        {"status": response.status, "missing": response.body.get("missing"), **fields}
    )
