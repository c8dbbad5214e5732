"""Labels a received file with its tenant in an extended attribute, except the default tenant.

Indexes are per tenant. The label also isolates tenants when one overwrites another's file, which is
read without an index, or when an indexed file is replaced.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
from typing import Final

_XATTR: Final = "user.novacron.tenant"
_XATTR_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EPERM})
"""The errors of file systems without extended attributes."""


def label_file(descriptor: int, tenant: str) -> None:
    """Label a file as owned by *tenant*, if the file system supports extended attributes."""
    with contextlib.suppress(OSError):
        os.setxattr(descriptor, _XATTR, tenant_label(tenant))


def tenant_label(tenant: str) -> bytes:
    """Return the label of *tenant*: a hash, so that it does not reveal the name."""
    return hashlib.sha256(b"novacron tenant mark" + tenant.encode()).hexdigest()[:32].encode()


def belongs_to(descriptor: int, tenant: str, *, default: str, indexed: bool) -> bool:
    """Return whether a file belongs to *tenant*, which may then read its content.

    Args:
      default: The tenant of unlabelled files.
      indexed: The file is in *tenant*'s index; decides if extended attributes are unsupported.
    """
    try:
        return os.getxattr(descriptor, _XATTR) == tenant_label(tenant)
    except OSError as exc:
        if exc.errno == errno.ENODATA:
            return tenant == default
        return exc.errno in _XATTR_UNSUPPORTED and indexed
