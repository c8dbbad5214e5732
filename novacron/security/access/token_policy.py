"""The rules for tokens, wherever they are stored: how one is made, verified and rotated.

A token is ``<prefix>_<id>_<secret>`` with 256 random bits, and only its SHA-256 hash is stored. A
plain hash is enough: stretching is for secrets that people choose. The prefix lets secret scanners
find a token that leaked, and names the store:

``nct``  a node's own, in a file (:mod:`novacron.security.access.tokens`)
``ncc``  the cluster's, in the shared database (:mod:`novacron.cluster.tokens`)
``ncs``  the cluster's, in the shared state (:mod:`novacron.cluster.state_tokens`)
``ncj``  for one node to join, in a file (:mod:`novacron.security.pki.join_tokens`)
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterable
from typing import Any, Literal

from novacron import documents
from novacron.observe import Counter
from novacron.record import Record
from novacron.security.access.resources import EVERYTHING, check_patterns
from novacron.security.access.roles import Principal, Role
from novacron.security.errors import TokenInvalidError, TokenLimitError, TokenNotFoundError
from novacron.security.keys.references import register_token

PREFIX = "nct"
CLUSTER_PREFIX = "ncc"
STATE_PREFIX = "ncs"
JOIN_PREFIX = "ncj"
KEEP_DEAD = 30 * 86400.0
"""Seconds an expired or revoked token stays in the list, so that an operator still finds it."""
LONGEST_NAME = 64
NAME = rf"[^\x00-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]{{1,{LONGEST_NAME}}}"
"""No control characters, none that is not seen, and none that turns the line around: people read it."""
LONGEST_SECRET = 256
FORMER_LIMIT = 4
"""Secrets of one token that were replaced and are still accepted. Who rotates more often than that
within one grace period has a loop in a script, not a reason."""
LONGEST_TTL = 3650 * 86400.0
LONGEST_GRACE = 30 * 86400.0
"""Seconds that a secret which was replaced may still be accepted."""

Former = tuple[bytes, float]
"""The hash of a secret that was replaced, and until when it is accepted."""


class Token(Record):
    """The stored part of an API token. Times are seconds since the epoch."""

    id: str
    name: str
    role: Role
    hash: bytes
    created: float
    expires: float | None
    revoked: float | None = None
    resources: tuple[str, ...] = EVERYTHING
    former: tuple[Former, ...] = ()

    def __repr__(self) -> str:
        return f"Token({self.id}, {self.role.value})"

    def accepts(self, hash: bytes, now: float) -> Literal["current", "former"] | None:
        """Whether a secret with that *hash* is the token's, or was until lately."""
        found: Literal["current", "former"] | None = None
        for known, until in self.former:
            # All are compared, so that how long it takes tells nothing.
            if hmac.compare_digest(known, hash) and now < until:
                found = "former"
        return "current" if hmac.compare_digest(self.hash, hash) else found

    def state(self, now: float) -> str:
        if self.revoked is not None:
            return "revoked"
        return "active" if self.expires is None or now < self.expires else "expired"

    def describe(self, now: float) -> dict[str, Any]:
        """For people and the API: no hash."""
        state = self.state(now)
        ends = [until for _, until in self.former if now < until and state == "active"]
        return {
            "id": self.id,
            "name": self.name,
            "role": self.role.value,
            "resources": list(self.resources),
            "created": documents.to_text(self.created),
            "expires": None if self.expires is None else documents.to_text(self.expires),
            "state": state,
            "former_until": documents.to_text(max(ends)) if ends else None,
        }


_NOBODY = Token("", "", Role.VIEWER, b"\0" * 32, 0.0, None)


class CreatedToken(Record):
    """A new secret, for its holder. It cannot be had a second time."""

    id: str
    secret: str

    def __repr__(self) -> str:
        return f"CreatedToken({self.id})"


def new_token(
    prefix: str, name: str, role: str, ttl: float | None, resources: Iterable[str], now: float
) -> tuple[Token, CreatedToken]:
    """A token that is valid for *ttl* seconds, or until it is revoked: the part to store, and the
    part to hand over.

    Raises:
      TokenInvalidError: the name, the role, a resource or the time to live makes no sense.
    """
    # A node proves who it is with its certificate, and joins with a token of another kind.
    if role not in (Role.VIEWER, Role.OPERATOR, Role.ADMIN):
        raise TokenInvalidError(
            "cannot make the token",
            why="its role is none of viewer, operator, admin",
            remedy="choose the least of the three that does",
        )
    check_name(name)
    _check_ttl(ttl)
    narrowed = check_patterns(resources)
    id, secret = created = mint(prefix)
    expires = None if ttl is None else now + ttl
    return Token(id, name, Role(role), hash_token(secret), now, expires, None, narrowed), created


def verify(token: Token | None, secret: str, now: float, checks: Counter) -> Principal | None:
    """The holder of *token*, if *secret* is its secret and it has neither expired nor been revoked.
    The outcome is counted in *checks*."""
    # Without a token something is compared as well, so that the time it takes tells nothing.
    accepted = (token or _NOBODY).accepts(hash_token(secret), now)
    if token is None or accepted is None:
        checks.inc("unknown")
        return None
    if (state := token.state(now)) != "active":
        checks.inc(state)
        return None
    # Told apart, so that an operator sees whether a secret that was replaced is still in use.
    checks.inc("accepted" if accepted == "current" else "former")
    return Principal("token", token.id, token.role, token.resources)


def rotated(
    prefix: str, token: Token, grace: float, ttl: float | None, now: float
) -> tuple[Token, CreatedToken]:
    """*token* with a new secret; the old one is accepted for *grace* seconds more. With *ttl* it is
    valid that long from *now*, else as long as before.

    Raises:
      TokenNotFoundError: it has expired or was revoked.
      TokenInvalidError: one of the two times makes no sense.
      TokenLimitError: it was rotated too often within its grace.
    """
    if not 0 <= grace <= LONGEST_GRACE:
        raise TokenInvalidError(
            "cannot rotate the token",
            why="the time its old secret is still accepted is not between 0 seconds and 30 days",
            remedy="choose as long as it takes to put the new one everywhere the old one is",
        )
    _check_ttl(ttl)
    if (state := token.state(now)) != "active":
        raise TokenNotFoundError(
            f"cannot rotate the token {token.id}",
            why=f"it is {state}",
            remedy="list them with `novacron token list`, or make a new one",
        )
    former = tuple(entry for entry in token.former if now < entry[1])
    if grace:
        former += ((token.hash, now + grace),)
    if len(former) > FORMER_LIMIT:
        raise TokenLimitError(
            f"cannot rotate the token {token.id}",
            why=f"{FORMER_LIMIT} older secrets of it are still accepted",
            remedy="wait until they are not, or revoke it and make a new one",
        )
    created = mint(prefix, token.id)
    expires = token.expires if ttl is None else now + ttl
    return token._replace(hash=hash_token(created.secret), expires=expires, former=former), created


def mint(prefix: str, id: str = "") -> CreatedToken:
    """A fresh secret, for a new id unless one is given. The log masks it from now on."""
    id = id or secrets.token_hex(8)
    secret = f"{prefix}_{id}_{secrets.token_urlsafe(32)}"
    register_token(secret)
    return CreatedToken(id, secret)


def split_token(text: str, prefix: str = PREFIX) -> str | None:
    """The id in a token; None when it cannot be a token with *prefix*."""
    parts = text.split("_", 2)
    if len(text) > LONGEST_SECRET or len(parts) != 3 or parts[0] != prefix or not parts[2]:
        return None
    return parts[1]


def hash_token(secret: str) -> bytes:
    return hashlib.sha256(secret[:LONGEST_SECRET].encode("utf-8", "surrogateescape")).digest()


def check_name(name: str) -> None:
    if re.fullmatch(NAME, name) is None:
        raise TokenInvalidError(
            "cannot make the token",
            why=f"its name is not 1 to {LONGEST_NAME} printable characters",
            remedy="name it after its user",
        )


def _check_ttl(ttl: float | None) -> None:
    if ttl is not None and not 1 <= ttl <= LONGEST_TTL:
        raise TokenInvalidError(
            "cannot make the token",
            why="its time to live is not between 1 second and 3650 days",
            remedy="choose another, or none for a token that does not expire",
        )
