"""Single-use join tokens, stored in ``secrets/join-tokens.json``.

A token is printed as ``ncj_<id>_<secret>_<hash>``. The hash pins the CA's public key, so the
joining node can authenticate the CA before revealing the secret. The hash is public; only
``ncj_<id>_<secret>`` is sent.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Callable, Iterable
from typing import Any

from novacron.data_directory import DataDirectory
from novacron.environment.identity import UUID
from novacron.errors import SecurityError
from novacron.files import documents
from novacron.observe import Counter
from novacron.pacing import clock
from novacron.record import Record
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import (
    JOIN_PREFIX,
    RETENTION_SECONDS,
    CreatedToken,
    check_token_name,
    generate_secret,
    hash_token,
)
from novacron.security.access.tokens import TokenFile, encode_base64
from novacron.security.errors import JoinTokenError, JoinTokenSharedError, TokenInvalidError
from novacron.security.keys.references import register_token
from novacron.security.storage import read_record

MAX_TTL_SECONDS = 30 * 86400.0
DEFAULT_TTL_SECONDS = 600.0
MAX_FAILED_ATTEMPTS = 10
"""Wrong secrets per token id before it is locked until restart, so that guessing is noticed."""
NEW_TOKEN_REMEDY = "create a token with `novacron token create --role node --ttl 10m` on a voter"
NODE_NAME_PATTERN = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"  # the same as for ``system.name``
PENDING = "pending"
_SECRET = re.compile(r"ncj_([0-9a-f]{16})_[A-Za-z0-9_-]{43}")
_TEXT = re.compile(rf"({_SECRET.pattern})_([0-9a-f]{{64}})")
_NO_HASH = b"\0" * 32

_CHECKS = Counter(
    "novacron_join_token_checks_total",
    "Join token authentication attempts, by outcome.",
    ("outcome",),
)


class JoinTokenText(Record):
    """The parts of a printed join token."""

    id: str
    secret: str
    """The part that is sent to the issuing node."""
    authority: str
    """The hex SHA-256 of the CA's public key."""


def parse(text: str) -> JoinTokenText:
    """Parse a printed join token. Raises JoinTokenError, without echoing *text*."""
    text = text.strip()
    if found := _TEXT.fullmatch(text):
        return JoinTokenText(found[2], found[1], found[3])
    why = "expected the form ncj_<id>_<secret>_<authority>"
    if text.startswith("nct_"):
        why = "this is an API token, not a join token"
    elif _SECRET.match(text) is not None:
        why = "the token is truncated"
    elif not text:
        why = "the token is empty"
    remedy = f"{NEW_TOKEN_REMEDY}, and copy all of it"
    raise JoinTokenError("cannot use the join token", why=why, remedy=remedy)


class JoinToken(Record):
    """The stored part of a join token. Times are seconds since the epoch."""

    id: str
    name: str
    hash: bytes
    created: float
    expires: float
    node_id: str | None = None
    """The only node that may use the token; None for any."""
    revoked: float | None = None
    used: float | None = None
    used_by: str = ""  # node id
    used_key: str = ""
    """The hash of the public key that redeemed the token; only that key may retry."""
    node_name: str = ""
    """The name that the certificate is bound to; empty for none."""
    published: str = ""
    """Empty if local only; else :data:`PENDING`, or its last :attr:`progress` in cluster state."""

    @property
    def progress(self) -> str:
        """The token's state, ignoring expiry."""
        return self.state(-1.0)

    def merged(self, other: JoinToken) -> JoinToken:
        """Return this token merged with another node's record of it; this record's use wins."""
        user = self if self.used is not None else other
        revoked = [each.revoked for each in (self, other) if each.revoked is not None]
        return self._replace(
            revoked=min(revoked, default=None),
            used=user.used,
            used_by=user.used_by,
            used_key=user.used_key,
        )

    def state(self, now: float) -> str:
        """Return whether the join token is ``active``, ``used``, ``expired`` or ``revoked``."""
        if self.revoked is not None:
            return "revoked"
        if self.used is not None:
            return "used"
        return "active" if now < self.expires else "expired"

    def describe(self, now: float) -> dict[str, Any]:
        """Return the token's metadata for display, like an API token's plus the node id."""
        return {
            "id": self.id,
            "name": self.name,
            "role": "node",
            "resources": ["*"],
            "created": documents.format_time(self.created),
            "expires": documents.format_time(self.expires),
            "state": self.state(now),
            "node_id": self.used_by or self.node_id,
        }


class JoinTokens(TokenFile[JoinToken]):
    """The join tokens created by this node and, on a voter, by the other voters."""

    file_name = "join-tokens.json"
    versions = (1,)
    kind = "join token"
    corrupt_file_remedy = (
        "move the file elsewhere, which invalidates its tokens, and create new ones"
    )

    def __init__(self, directory: DataDirectory, *, now: Callable[[], float] = clock.wall) -> None:
        super().__init__(directory, now=now)
        self._guesses: dict[str, int] = {}

    def authenticate(self, secret: str) -> Principal:
        """Return the principal for a join token secret, or raise JoinTokenError.

        Only a caller with the secret learns the reason. A used token is accepted, because its key
        may retry; :meth:`claim_blocking` checks that. Costs a ``stat``, plus a read if the file has
        changed.
        """
        token = self.find_by_id(parse_id(secret))
        expected = token.hash if token is not None else _NO_HASH
        matches = hmac.compare_digest(hash_token(secret), expected)
        if token is None or not matches:
            _CHECKS.inc("unknown")
            if token is not None:
                self._guesses[token.id] = self._guesses.get(token.id, 0) + 1
            raise _join_token_rejected_error("this node did not issue the token")
        if self._guesses.get(token.id, 0) >= MAX_FAILED_ATTEMPTS:
            _CHECKS.inc("guessed")
            raise _join_token_rejected_error(
                f"the token is locked after {MAX_FAILED_ATTEMPTS} attempts with a wrong secret"
            )
        self._reject_revoked_or_expired(token)
        _CHECKS.inc("accepted")
        register_token(secret)
        return Principal("join", token.id, Role.JOIN)

    def claim_blocking(self, id: str, node_id: str, key: str) -> JoinToken:
        """Durably redeem the join token *id* for the public key hash *key*.

        Of two concurrent claims, one fails. Idempotent for the same key and node.

        Raises:
          JoinTokenError: The token is expired, revoked, used, or for another node.
          JoinTokenSharedError: Claim it in the cluster state, merge the result, and call again.
          StorageFailedError: The claim could not be saved; the token is still unused.
        """
        with self._locked_tokens() as tokens:
            token = tokens.get(id)
            if token is None:
                raise _join_token_rejected_error("this node did not issue the token")
            claimed = self.mark_used(token, node_id, key)
            if claimed != token:
                if token.published:
                    raise JoinTokenSharedError(
                        "join token rejected",
                        why="other voters accept the token too, and this node cannot check whether it was used there",
                        remedy="join through a voter, or create a new token on this node",
                    )
                self._prune_and_save({**tokens, id: claimed})
            return claimed

    def mark_used(self, token: JoinToken, node_id: str, key: str) -> JoinToken:
        """Return a copy of *token* marked as used by *key*. Raises like :meth:`claim_blocking`."""
        self._reject_revoked_or_expired(token)
        if token.node_id is not None and token.node_id != node_id:
            raise _join_token_rejected_error(
                f"the token is for node {token.node_id}, but was presented by node {node_id}",
                f"if this host was reinstalled, set system.node_id to {token.node_id} and join with an empty data directory; otherwise create a token for this node: `novacron token create --role node --node-id {node_id}`",
            )
        if token.used is None:
            return token._replace(used=self._now(), used_by=node_id, used_key=key)
        if hmac.compare_digest(token.used_key, key) and token.used_by == node_id:
            return token
        raise _join_token_rejected_error(
            f"the token was already used by node {token.used_by} at {documents.format_time(token.used)}",
            f"create a new token; if you do not recognize that node, revoke its certificate: `novacron certificate revoke {token.used_by}`",
        )

    def merge_blocking(self, shared: Iterable[JoinToken]) -> dict[str, JoinToken]:
        """Merge join tokens from the cluster state into the file; return those still retained."""
        horizon = self._now() - RETENTION_SECONDS
        with self._locked_tokens() as before:
            tokens = dict(before)
            for token in shared:
                if token.expires > horizon:
                    merged = token.merged(before.get(token.id, token))
                    tokens[token.id] = merged._replace(published=token.progress)
            if tokens != before:
                self._prune_and_save(tokens)
            return {id: token for id, token in tokens.items() if token.expires > horizon}

    def begin_publishing_blocking(self, id: str) -> None:
        """Mark a join token as possibly known to other nodes."""
        with self._locked_tokens() as tokens:
            token = tokens.get(id)
            if token is not None and not token.published:
                self._prune_and_save({**tokens, id: token._replace(published=PENDING)})

    def _reject_revoked_or_expired(self, token: JoinToken) -> None:
        now = self._now()
        if token.revoked is not None:
            _CHECKS.inc("revoked")
            raise _join_token_rejected_error(
                f"the token was revoked at {documents.format_time(token.revoked)}"
            )
        if now >= token.expires:
            _CHECKS.inc("expired")
            raise _join_token_rejected_error(
                f"the token expired at {documents.format_time(token.expires)}; the time on the issuing node is {documents.format_time(now)}"
            )

    def create_blocking(
        self,
        name: str = "",
        ttl: float | None = None,
        node_id: str | None = None,
        node_name: str = "",
    ) -> CreatedToken:
        """Create and store a join token. Raises TokenInvalidError or TokenLimitError."""
        name, ttl = name or node_name or "a node", DEFAULT_TTL_SECONDS if ttl is None else ttl
        check_token_name(name)
        if not 1 <= ttl <= MAX_TTL_SECONDS:
            raise TokenInvalidError(
                "cannot create the join token",
                why="the TTL must be between 1 second and 30 days",
                remedy="choose a TTL of a few minutes; the token is used only once",
            )
        if node_id is not None and UUID.fullmatch(node_id) is None:
            raise TokenInvalidError(
                "cannot create the join token",
                why=f"invalid node id {node_id[:64]!r}",
                remedy="use the UUID in the joining node's identity.json, or omit the id to allow any node",
            )
        if node_name and re.fullmatch(NODE_NAME_PATTERN, node_name) is None:
            raise TokenInvalidError(
                "cannot create the join token",
                why=f"invalid node name {node_name[:64]!r}",
                remedy="use 1 to 63 letters, digits, dots, hyphens and underscores",
            )
        created, now = generate_secret(JOIN_PREFIX), self._now()
        token = JoinToken(created.id, name, hash_token(created.secret), now, now + ttl, node_id)
        self._store_new_token(token._replace(node_name=node_name))
        return created

    def revoke_before_blocking(self, moment: float) -> int:
        """Revoke the active join tokens created before *moment*, and return their count."""
        with self._locked_tokens() as tokens:
            now = self._now()
            revoked = {
                id: token._replace(revoked=now)
                for id, token in tokens.items()
                if token.created < moment and token.state(now) == "active"
            }
            if revoked:
                self._prune_and_save({**tokens, **revoked})
            return len(revoked)

    def _load_tokens_if_changed(self) -> dict[str, JoinToken]:
        tokens, stamp = self._cache
        try:
            return tokens if documents.file_stamp(self.path) == stamp else self._load() or {}
        except SecurityError:
            # Fail closed while the file is unreadable; the next token creation reports why.
            return {}

    def _decode_token_entry(self, entry: Any) -> JoinToken:
        return read_record(JoinToken, {"node_name": "", "published": "", **entry})

    def _encode_token_document(self, tokens: Iterable[JoinToken]) -> dict[str, Any]:
        entries = [{**token._asdict(), "hash": encode_base64(token.hash)} for token in tokens]
        return {"version": 1, "tokens": entries}


def parse_id(secret: str) -> str | None:
    """Return the id part of a join token secret, or None if it is malformed."""
    shaped = _SECRET.fullmatch(secret)
    return shaped[1] if shaped else None


def _join_token_rejected_error(why: str, remedy: str = NEW_TOKEN_REMEDY) -> JoinTokenError:
    return JoinTokenError("join token rejected", why=why, remedy=remedy)
