"""Join tokens, each used up by the first key that it lets in: ``secrets/join-tokens.json``.

One is printed as ``ncj_<id>_<secret>_<hash>``. The hash is that of the authority's public key, so the
joining node can recognise the authority before it shows the secret. The hash is public; only
``ncj_<id>_<secret>`` goes over the wire.
"""

from __future__ import annotations

import hmac
import re
import time
from collections.abc import Callable, Iterable
from typing import Any

from novacron import documents
from novacron.data_directory import DataDirectory
from novacron.environment.identity import UUID
from novacron.errors import SecurityError
from novacron.observe import Counter
from novacron.record import Record
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import (
    JOIN_PREFIX,
    KEEP_DEAD,
    CreatedToken,
    check_name,
    hash_token,
    mint,
)
from novacron.security.access.tokens import TokenFile, as_base64
from novacron.security.errors import JoinTokenError, JoinTokenSharedError, TokenInvalidError
from novacron.security.keys.references import register_token
from novacron.security.storage import read_record

LONGEST_TTL = 30 * 86400.0
"""Seconds. A token that lies about for longer is one that nobody remembers."""
DEFAULT_TTL = 600.0
GUESSES = 10
"""Wrong secrets for one id, after which that token is void while this process lives. Guessing 256
bits is hopeless; it is so that somebody who tries is noticed."""
NEW_TOKEN = "make one with `novacron token create --role node --ttl 10m` on a voter"
NODE_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}"
"""As ``system.name``."""
PENDING = "pending"
_SECRET = re.compile(r"ncj_([0-9a-f]{16})_[A-Za-z0-9_-]{43}")
_TEXT = re.compile(rf"({_SECRET.pattern})_([0-9a-f]{{64}})")
_NO_HASH = b"\0" * 32

_CHECKS = Counter(
    "novacron_join_token_checks_total", "Join tokens that were presented, by outcome.", ("outcome",)
)


class JoinTokenText(Record):
    """The parts of a printed join token."""

    id: str
    secret: str
    """The part that is sent to the authority's node."""
    authority: str
    """SHA-256 of the authority's public key, hexadecimal."""


def parse(text: str) -> JoinTokenText:
    """Take a printed token apart. A JoinTokenError says what is wrong, and repeats none of *text*."""
    text = text.strip()
    if found := _TEXT.fullmatch(text):
        return JoinTokenText(found[2], found[1], found[3])
    why = "it does not have the form ncj_<id>_<secret>_<authority>"
    if text.startswith("nct_"):
        why = "it is an API token, which lets nobody join"
    elif _SECRET.match(text) is not None:
        why = "its end is missing: it was not copied whole"
    elif not text:
        why = "it is empty"
    remedy = f"{NEW_TOKEN}, and copy all of it"
    raise JoinTokenError("cannot use the join token", why=why, remedy=remedy)


class JoinToken(Record):
    """The stored part of a join token. Times are seconds since the epoch."""

    id: str
    name: str
    hash: bytes
    created: float
    expires: float
    node_id: str | None = None
    """The only node it lets in; None for any."""
    revoked: float | None = None
    used: float | None = None
    used_by: str = ""
    """Id of the node that used it."""
    used_key: str = ""
    """Hash of the public key it was used for: that key may ask again, and no other."""
    node_name: str = ""
    """The name that the certificate is bound to; empty for none."""
    published: str = ""
    """Empty while only this node can know the token. Else :data:`PENDING`, or its :attr:`progress` as
    last seen in the shared state."""

    @property
    def progress(self) -> str:
        """As :meth:`state`, without the clock."""
        return self.state(-1.0)

    def merged(self, other: JoinToken) -> JoinToken:
        """With what has happened to *other*, another node's record of it. This one's use counts."""
        user = self if self.used is not None else other
        revoked = [each.revoked for each in (self, other) if each.revoked is not None]
        return self._replace(
            revoked=min(revoked, default=None),
            used=user.used,
            used_by=user.used_by,
            used_key=user.used_key,
        )

    def state(self, now: float) -> str:
        if self.revoked is not None:
            return "revoked"
        if self.used is not None:
            return "used"
        return "active" if now < self.expires else "expired"

    def describe(self, now: float) -> dict[str, Any]:
        """For people: no hash. The same keys as an API token's, and who used it."""
        return {
            "id": self.id,
            "name": self.name,
            "role": "node",
            "resources": ["*"],
            "created": documents.to_text(self.created),
            "expires": documents.to_text(self.expires),
            "state": self.state(now),
            "node_id": self.used_by or self.node_id,
        }


class JoinTokens(TokenFile[JoinToken]):
    """The join tokens that this node has made, and on a voter those of the other voters."""

    file_name = "join-tokens.json"
    versions = (1,)
    kind = "join token"
    remedy = "move the file away: the tokens in it are void then, and new ones can be made"

    def __init__(self, directory: DataDirectory, *, now: Callable[[], float] = time.time) -> None:
        super().__init__(directory, now=now)
        self._guesses: dict[str, int] = {}

    def authenticate(self, secret: str) -> Principal:
        """The holder of *secret*. A used token passes: its key may repeat its request, which
        :meth:`claim_blocking` decides. Costs a ``stat``, and a read when the file has changed.

        Raises:
          JoinTokenError: it lets nobody in. Only a caller who knows the secret is told why.
        """
        token = self.find(id_of(secret))
        expected = token.hash if token is not None else _NO_HASH
        matches = hmac.compare_digest(hash_token(secret), expected)
        if token is None or not matches:
            _CHECKS.inc("unknown")
            if token is not None:
                self._guesses[token.id] = self._guesses.get(token.id, 0) + 1
            raise _refused("this node has given out no such token")
        if self._guesses.get(token.id, 0) >= GUESSES:
            _CHECKS.inc("guessed")
            raise _refused(f"somebody has tried {GUESSES} wrong secrets for it, so that it is void")
        self._check_alive(token)
        _CHECKS.inc("accepted")
        register_token(secret)
        return Principal("join", token.id, Role.JOIN)

    def claim_blocking(self, id: str, node_id: str, key: str) -> JoinToken:
        """Use the token *id* up for the public key whose hash is *key*, durably, before this
        returns: of two who come at once one is refused. Again with the same key and node is
        harmless.

        Raises:
          JoinTokenError: it has expired, was revoked, is for another node, or was used.
          JoinTokenSharedError: claim it in the shared state, merge the result, and call again.
          StorageFailedError: that it was used cannot be kept; it was not.
        """
        with self._changing() as tokens:
            token = tokens.get(id)
            if token is None:
                raise _refused("this node has given out no such token")
            claimed = self.claimed(token, node_id, key)
            if claimed != token:
                if token.published:
                    raise JoinTokenSharedError(
                        "the join token is refused",
                        why="other voters accept it too, and this node cannot ask them whether it "
                        "was used",
                        remedy="join by way of a voter, or make a new token on this node",
                    )
                self._save({**tokens, id: claimed})
            return claimed

    def claimed(self, token: JoinToken, node_id: str, key: str) -> JoinToken:
        """*token* once it is used for *key*. Raises JoinTokenError as :meth:`claim_blocking`."""
        self._check_alive(token)
        if token.node_id is not None and token.node_id != node_id:
            raise _refused(
                f"it is for node {token.node_id}, and node {node_id} asks",
                f"if this host was reinstalled, set system.node_id to {token.node_id} and join with "
                "an empty data directory; else make one for this node: `novacron token create "
                f"--role node --node-id {node_id}`",
            )
        if token.used is None:
            return token._replace(used=self._now(), used_by=node_id, used_key=key)
        if hmac.compare_digest(token.used_key, key) and token.used_by == node_id:
            return token
        raise _refused(
            f"it was used already, by node {token.used_by} at {documents.to_text(token.used)}",
            "make another one; if that node is none of yours, take its certificate away: "
            f"`novacron certificate revoke {token.used_by}`",
        )

    def merge_blocking(self, shared: Iterable[JoinToken]) -> dict[str, JoinToken]:
        """Merge the records of the shared state into the file; returns the tokens worth keeping."""
        horizon = self._now() - KEEP_DEAD
        with self._changing() as before:
            tokens = dict(before)
            for token in shared:
                if token.expires > horizon:
                    merged = token.merged(before.get(token.id, token))
                    tokens[token.id] = merged._replace(published=token.progress)
            if tokens != before:
                self._save(tokens)
            return {id: token for id, token in tokens.items() if token.expires > horizon}

    def begin_publishing_blocking(self, id: str) -> None:
        """Note that other nodes may know the token from now on."""
        with self._changing() as tokens:
            token = tokens.get(id)
            if token is not None and not token.published:
                self._save({**tokens, id: token._replace(published=PENDING)})

    def _check_alive(self, token: JoinToken) -> None:
        now = self._now()
        if token.revoked is not None:
            _CHECKS.inc("revoked")
            raise _refused(f"it was revoked at {documents.to_text(token.revoked)}")
        if now >= token.expires:
            _CHECKS.inc("expired")
            raise _refused(
                f"it expired at {documents.to_text(token.expires)}, and the clock of the "
                f"authority's node says {documents.to_text(now)}",
            )

    def create_blocking(
        self,
        name: str = "",
        ttl: float | None = None,
        node_id: str | None = None,
        node_name: str = "",
    ) -> CreatedToken:
        """Make a token. Raises TokenInvalidError for an argument, TokenLimitError for too many."""
        name, ttl = name or node_name or "a node", DEFAULT_TTL if ttl is None else ttl
        check_name(name)
        if not 1 <= ttl <= LONGEST_TTL:
            raise TokenInvalidError(
                "cannot make the join token",
                why="its time to live is not between 1 second and 30 days",
                remedy="choose minutes: it is needed once",
            )
        if node_id is not None and UUID.fullmatch(node_id) is None:
            raise TokenInvalidError(
                "cannot make the join token",
                why=f"{node_id[:64]!r} is no node's id",
                remedy="give the UUID in the other node's identity.json, or none for any node",
            )
        if node_name and re.fullmatch(NODE_NAME, node_name) is None:
            raise TokenInvalidError(
                "cannot make the join token",
                why=f"{node_name[:64]!r} is no node name",
                remedy="use 1 to 63 letters, digits, dots, hyphens and underscores",
            )
        created, now = mint(JOIN_PREFIX), self._now()
        token = JoinToken(created.id, name, hash_token(created.secret), now, now + ttl, node_id)
        self._add(token._replace(node_name=node_name))
        return created

    def void_before_blocking(self, moment: float) -> int:
        """Revoke the usable tokens that were made before *moment*; returns how many."""
        with self._changing() as tokens:
            now = self._now()
            voided = {
                id: token._replace(revoked=now)
                for id, token in tokens.items()
                if token.created < moment and token.state(now) == "active"
            }
            if voided:
                self._save({**tokens, **voided})
            return len(voided)

    def _current(self) -> dict[str, JoinToken]:
        tokens, stamp = self._known
        try:
            return tokens if documents.stamp(self.path) == stamp else self._load() or {}
        except SecurityError:
            # While the file cannot be read nobody joins; making the next token reports why.
            return {}

    def _decode(self, entry: Any) -> JoinToken:
        return read_record(JoinToken, {"node_name": "", "published": "", **entry})

    def _encode(self, tokens: Iterable[JoinToken]) -> dict[str, Any]:
        entries = [{**token._asdict(), "hash": as_base64(token.hash)} for token in tokens]
        return {"version": 1, "tokens": entries}


def id_of(secret: str) -> str | None:
    """The id in a token as it is sent; None if it has another form."""
    shaped = _SECRET.fullmatch(secret)
    return shaped[1] if shaped else None


def _refused(why: str, remedy: str = NEW_TOKEN) -> JoinTokenError:
    return JoinTokenError("the join token is refused", why=why, remedy=remedy)
