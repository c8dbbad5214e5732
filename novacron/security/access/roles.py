"""The roles and their order, and the authenticated caller. ``policy.py`` checks them."""

from __future__ import annotations

import enum

from novacron.record import Record


class Role(enum.StrEnum):
    """The roles a caller can have.

    ``viewer`` < ``operator`` < ``admin`` are for API clients; each includes the one before.
    ``node`` comes from a peer certificate and is outside that hierarchy, so a stolen node
    certificate grants no administration and an admin token cannot impersonate a node.
    """

    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"
    NODE = "node"
    JOIN = "join"
    """The role of a join token, which may only request one node certificate."""
    ANONYMOUS = "anonymous"
    """The role of every caller of an operation that logs people in, and of no other."""

    def allows(self, required: Role) -> bool:
        """Return whether this role includes the permissions of *required*."""
        if self is required:
            return True
        return _RANK.get(self, 0) > _RANK.get(required, len(_RANK))


_RANK = {Role.VIEWER: 1, Role.OPERATOR: 2, Role.ADMIN: 3}


class Principal(Record):
    """An authenticated caller."""

    kind: str
    """``token``, ``user``, ``certificate``, ``join`` or ``anonymous``."""
    name: str
    """The name of the user, or the id of the token or node, as the audit log has it."""
    role: Role
    resources: tuple[str, ...] = ("*",)  # restrict the role; see ``access.resources``
    address: str = ""
    """The client's IP address, for the audit log of a node that a change is forwarded to."""
    project: str = ""
    """The project that the call names in its header ``Novacron-Project``. It grants nothing."""
    has_other_roles: bool = False
    """Whether a person also has a lower role elsewhere. Their one project here is then not the
    current one, or a name would mean one VM when it is shown and another when it is deleted."""
