"""Finds and revokes the tokens that one user has created, in every store and on every node."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, cast

import trio
from pydantic import Field

from novacron.errors import NetworkError, NovaCronError, UnavailableError
from novacron.orchestration.frame.peer_calls import (
    Empty,
    PeerCall,
    PeerMessage,
    Request,
    Response,
    ask_each,
)
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.orchestration.nodes.missing import MissingNode, missing_from_error
from novacron.pacing.timeouts import hang_timeout
from novacron.security.access.tokens import MAX_TOKENS

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.operation import Services
    from novacron.api.operations.token_stores import TokenStores
    from novacron.security import Security

TIMEOUT_SECONDS: Final = hang_timeout(4.0)  # For each of the two rounds of calls to all nodes.


class NodeTokenList(PeerMessage):
    tokens: list[dict[str, Any]]  # As the API shows them, in any release.


class Revocation(PeerMessage):
    ids: tuple[str, ...] = Field(max_length=MAX_TOKENS)
    caller: str = Field(max_length=200)  # For the audit log.


LIST: Final = PeerCall("tokens.list", Empty, NodeTokenList)
REVOKE: Final = PeerCall("tokens.revoke", Revocation, Empty)


def serve_node_tokens(peers: Peers, security: Security) -> None:
    """Let other nodes list and revoke the node tokens that were created through the API.

    Not the others: a stolen node certificate must not lock root out of a node.
    """

    async def list_tokens(node: str, request: Empty) -> NodeTokenList:
        return NodeTokenList(tokens=[dict(one) for one in _made_through_api(security)])

    async def revoke(node: str, request: Revocation) -> Empty:
        for id in {one["id"] for one in _made_through_api(security)}.intersection(request.ids):
            await trio.to_thread.run_sync(security.tokens.revoke_blocking, id)
            actor = f"{request.caller}@{node}"
            await security.audit.append("token.revoke", actor, id, "success", node, {"via": node})
        return Empty()

    LIST.serve(peers, list_tokens)
    REVOKE.serve(peers, revoke)


def _made_through_api(security: Security) -> list[responses.TokenView]:
    tokens = security.tokens.views()
    return [one for one in tokens if (one.get("created_by") or "").startswith(("user:", "token:"))]


def descendants(creator: str, tokens: Iterable[responses.TokenView]) -> set[str]:
    """Return the ids of the *tokens* of *creator*, and of all that those have created in turn."""
    by_creator = defaultdict(list)
    for token in tokens:
        by_creator[token.get("created_by")].append(token["id"])
    found, creators = set(), [creator]
    while creators:
        ids = by_creator.pop(creators.pop(), [])
        found.update(ids)
        creators += [f"token:{id}" for id in ids]
    return found


class CreatedTokens:
    """One search. What cannot be reached is named in the result, and stops nothing else."""

    def __init__(self, services: Services, stores: TokenStores) -> None:
        self._services = services
        self._stores = stores
        self._missing: dict[str, MissingNode] = {}
        self._problems: list[str] = []
        self._holders: dict[str, Node] = {}
        """By id, the other node that has a node token."""

    async def find(self, user: str) -> responses.UserTokens:
        """Return the valid tokens that *user* has created, or that one of their tokens has."""
        tokens = await self._of_this_node_and_cluster()
        listed = await self._ask(LIST, dict.fromkeys(self._other_nodes(), Empty()))
        for node, response in listed.items():
            for token in cast("list[responses.TokenView]", response.tokens):
                tokens.append({**token, "node": node.name})
                self._holders[token["id"]] = node
        ids = descendants(f"user:{user}", tokens)
        valid = [one for one in tokens if one["id"] in ids and one["state"] == "active"]
        return self._result(sorted(valid, key=lambda one: (one["created"], one["id"])))

    async def revoke(self, user: str, caller: str) -> responses.UserTokens:
        """Revoke what :meth:`find` returns. A token that is still active could not be revoked."""
        tokens, revoked = (await self.find(user))["tokens"], set()
        remote: dict[Node, list[str]] = defaultdict(list)
        has_failed = False
        for token in tokens:
            if node := self._holders.get(token["id"]):
                remote[node].append(token["id"])
            # Without a quorum or a database, each further attempt would wait just as long.
            elif token["scope"] == "node" or not has_failed:
                try:
                    await self._stores.revoke(token["id"])
                    revoked.add(token["id"])
                except NovaCronError as exc:
                    self._problems.append(str(exc))
                    has_failed |= token["scope"] == "cluster"
        requests = {node: Revocation(ids=tuple(ids), caller=caller) for node, ids in remote.items()}
        for node in await self._ask(REVOKE, requests):
            revoked.update(remote[node])
        return self._result(
            [{**one, "state": "revoked"} if one["id"] in revoked else one for one in tokens]
        )

    async def _of_this_node_and_cluster(self) -> list[responses.TokenView]:
        name = self._services.identity.node_name
        tokens: list[responses.TokenView] = [
            {**one, "node": name} for one in self._services.security.tokens.views()
        ]
        for store in self._stores.of_cluster():
            try:
                tokens += await store.list()
            except UnavailableError as exc:
                self._problems.append(str(exc))
        return tokens

    @property
    def _peers(self) -> Peers | None:
        orchestration = self._services.orchestration
        return orchestration.context.peers if orchestration and orchestration.available else None

    def _other_nodes(self) -> list[Node]:
        if self._peers is not None:
            return self._peers.all_nodes()
        for row in self._services.network.nodes()[1:] if self._services.network else ():
            node = Node(row["node_id"], row["name"] or row["node_id"][:8])
            why = "the orchestration component of the node that asked is not running"
            self._missing[node.id] = MissingNode(node, "failed", why)
        return []

    async def _ask(
        self, call: PeerCall[Request, Response], requests: dict[Node, Request]
    ) -> dict[Node, Response]:
        if (peers := self._peers) is None:
            return {}
        results, failures = await ask_each(
            requests,
            lambda node: call.call(peers, node.id, requests[node], timeout_seconds=TIMEOUT_SECONDS),
            limit_seconds=TIMEOUT_SECONDS,
        )
        for node, error in failures.items():
            self._missing[node.id] = _missing(node, error)
        return results

    def _result(self, tokens: Sequence[responses.TokenView]) -> responses.UserTokens:
        missing = sorted(self._missing.values(), key=lambda one: one.node.name)
        return {
            "tokens": [*tokens],
            "missing_nodes": [one.to_json() for one in missing],
            "problems": self._problems,
        }


def _missing(node: Node, error: NovaCronError) -> MissingNode:
    if isinstance(error, UnknownRequestError):
        return MissingNode(node, "older", "its release does not record who created a token")
    if isinstance(error, NetworkError):
        return MissingNode(node, "unreachable", error.why or error.what)
    return missing_from_error(node, error)
