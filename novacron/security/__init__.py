"""Keys, roles and tokens, certificates, and the audit log.

``access``  authorization; ``decide`` in ``access/policy.py`` checks every role
``keys``    the master key, and the keyring for encryption at rest
``pki``     certificates, the cluster CA, and joining
``audit``   the audit log
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from novacron.security.access.roles import Principal, Role

if TYPE_CHECKING:
    from novacron.security.access.policy import Rule
    from novacron.security.audit.log import AuditLog
    from novacron.security.component import Security
    from novacron.security.pki.certificates import PeerIdentity

__all__ = ["AuditLog", "PeerIdentity", "Principal", "Role", "Rule", "Security"]

_LAZY_IMPORTS = {
    "AuditLog": "audit.log",
    "PeerIdentity": "pki.certificates",
    "Rule": "access.policy",
    "Security": "component",
}
"""Imported on first use: ``novacron audit verify`` needs neither TLS nor the event loop."""


def __getattr__(name: str) -> Any:
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(f"novacron.security.{_LAZY_IMPORTS[name]}"), name)
