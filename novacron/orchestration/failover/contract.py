"""The fail-over engine's interface to a host, real or simulated."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Protocol


class Hosted(Protocol):
    """The machines of this node."""

    def ids(self) -> Collection[str]: ...

    def marked(self) -> Collection[str]:
        """Those that another node may have taken whenever this one was away: durably on record."""
        ...

    async def mark(self, id: str) -> None: ...

    async def unmark(self, id: str) -> None: ...

    def busy(self, id: str) -> bool:
        """Whether a task works on what others would have to know of it."""
        ...

    def description(self, id: str) -> bytes | None:
        """The description from which another node can start the machine; None: it stays with this one."""
        ...

    def runs(self, id: str) -> bool: ...

    async def watch(self, ids: Collection[str], until: float | None) -> Collection[str]:
        """Have those that run stopped at *until*, and go on before. Returns those that can be."""
        ...

    async def ranks(
        self, described: Mapping[str, bytes], lost: Collection[str]
    ) -> Mapping[str, int | str]:
        """Which choice this node is for each machine, 0 for the best, or why it cannot have it."""
        ...

    async def adopt(self, id: str, description: bytes, lost: str) -> None:
        """Have it on record here, marked. *lost*: id of the node that it is taken from."""
        ...

    async def run(self, id: str) -> None:
        """Start it if it is to run. Raises NovaCronError: it does not run here."""
        ...

    async def drop(self, id: str) -> None:
        """End it at once, and forget it but for its disks: another node has it."""
        ...

    def noticed(
        self, lost: Collection[str], doubtful: Collection[str], removed: Collection[str]
    ) -> None:
        """These nodes are *lost*; the *doubtful* ones may be, and nothing is taken from them. The
        *removed* ones are no members any more, and their silence is no news."""
        ...

    def paused(self, *, away: bool) -> None:
        """Those that are marked stand still since this moment, or go on again."""
        ...
