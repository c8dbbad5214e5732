"""The options of a transfer, and their limits.

The operation ``transfer.start`` validates a request and makes the :class:`TransferOptions`. The stored
record holds them unchanged, and the messages that carry them use the limits defined here.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias, get_args

from novacron.dwcp.link import Traffic
from novacron.record import Record

MAX_PATHS: Final = 1000
MAX_PATH_BYTES: Final = 4095
"""PATH_MAX without the terminating NUL; no program could open a longer path."""
TENANT_PATTERN: Final = r"^[A-Za-z0-9._-]{1,64}$"

Priority: TypeAlias = Literal["urgent", "normal", "background"]
OnChange: TypeAlias = Literal["refuse", "restart"]
DedupPolicy: TypeAlias = Literal["auto", "always", "never"]
PRIORITIES: Final[tuple[Priority, ...]] = get_args(Priority)
"""Messages carry the index."""
_TRAFFIC: Final = {"urgent": Traffic.STATE, "normal": Traffic.MIGRATION, "background": Traffic.BULK}


class TransferOptions(Record):
    """Copy *paths* of the sender to *path* of the receiver, as ``cp -r`` would."""

    paths: list[str]
    """Empty at the receiver of a pushed transfer."""
    path: str
    """Absolute, or relative to the first of the receiver's ``dwcp.amst.directories``."""
    recursive: bool = True
    overwrite: bool = False
    on_change: OnChange = "refuse"
    """What to do if a file changes while it is sent."""
    priority: Priority = "normal"
    limit_bps: int = 0
    """The rate limit in bytes per second; 0 for none."""
    floor_bps: int = 0
    """Bytes per second reserved for this transfer against other traffic on the link."""
    deadline_at: float | None = None  # seconds since the epoch
    codec: str = ""
    """See :mod:`~novacron.dwcp.hde.choice`; empty: ``dwcp.hde.codec``."""
    tenant: str = ""
    """The owner of the files. Blocks of another tenant are never reused, nor revealed."""
    dedup: DedupPolicy | Literal[""] = ""
    """Whether the receiver looks for blocks in its other files; empty: ``dwcp.hde.dedup``."""

    @property
    def into_directory(self) -> bool:
        """Whether *path* can only mean a directory to put the files in."""
        return self.path.endswith("/") or len(self.paths) > 1

    @property
    def traffic(self) -> Traffic:
        """The link traffic class; never control, since files must not delay control messages."""
        return _TRAFFIC[self.priority]


def priority_at(index: int) -> Priority:
    """Return the priority with this wire index; unknown indexes map to the lowest."""
    return PRIORITIES[min(index, len(PRIORITIES) - 1)]
