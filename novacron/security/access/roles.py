"""The roles and their order, and the authenticated caller. ``policy.py`` checks them."""

from __future__ import annotations

import enum

from novacron.record import Record


class Role(enum.StrEnum):
    """The roles a caller can have.

    ``viewer`` < ``operator`` < ``admin`` are for people and programs; each may do what the one
    before may. ``node`` is what a peer's certificate gives; it is on no ladder, so that a stolen
    node certificate administers nothing and an administrator's token speaks for no node.
    """

    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"
    NODE = "node"
    JOIN = "join"
    """A join token's: it may ask for its certificate, once, and nothing else."""

    def allows(self, required: Role) -> bool:
        """Whether a caller with this role may do what *required* is required for."""
        if self is required:
            return True
        return _RANK.get(self, 0) > _RANK.get(required, len(_RANK))


_RANK = {Role.VIEWER: 1, Role.OPERATOR: 2, Role.ADMIN: 3}


class Principal(Record):
    """An authenticated caller."""

    kind: str
    """``token``, ``certificate`` or ``join``."""
    name: str
    """The id of the token or of the node, as the audit log names it."""
    role: Role
    resources: tuple[str, ...] = ("*",)
    """Patterns that narrow the role; see :mod:`novacron.security.access.resources`."""
    address: str = ""
    """The client's IP address, for the audit log of a node that a change is forwarded to."""
