"""The registry of a node's running, interrupted and recently ended transfers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, TypeVar

import trio

from novacron.dwcp.amst.transfers.attempt import open_source_files
from novacron.dwcp.amst.transfers.context import TransferContext
from novacron.dwcp.amst.transfers.incoming import IncomingTransfer, PulledTransfer
from novacron.dwcp.amst.transfers.outgoing import OutgoingTransfer
from novacron.dwcp.amst.transfers.store import MAX_ENDED, UNFINISHED, TransferRecord
from novacron.dwcp.amst.transfers.transfer import TRANSFERS, Transfer
from novacron.dwcp.errors import TransferRefusedError, TransferUnknownError
from novacron.log import spans
from novacron.observe import Gauge

MIN_PREFIX_DIGITS: Final = 4

STATES: Final = Gauge("novacron_dwcp_transfers", "Unfinished transfers, by state.", ("state",))

T = TypeVar("T", bound=Transfer)


class TransferRegistry:
    def __init__(self) -> None:
        self._transfers: dict[bytes, Transfer] = {}
        for role in (OutgoingTransfer.role, IncomingTransfer.role):
            # Prometheus sees no increase in a series that begins with 1.
            TRANSFERS.inc(role, "failed", by=0)

    def __iter__(self) -> Iterator[Transfer]:
        """Iterate over the transfers, newest first."""
        return iter(sorted(self._transfers.values(), key=lambda found: -found.record.created_at))

    def list_by_type(self, kind: type[T]) -> list[T]:
        return [transfer for transfer in self if isinstance(transfer, kind)]

    def claim(self, kind: type[T], peer: str, id: bytes) -> T | None:
        """Return *peer*'s transfer with this id, or None; refuse an id that another one uses."""
        found = self._transfers.get(id)
        if found is not None and (not isinstance(found, kind) or found.peer != peer):
            raise TransferRefusedError("the transfer id is in use by another transfer")
        return found

    def get_for_peer(self, kind: type[T], peer: str, id: bytes) -> T:
        """Return the transfer with this id and *peer*, or raise TransferUnknownError."""
        found = self._transfers.get(id)
        if not isinstance(found, kind) or found.peer != peer:
            raise TransferUnknownError(f"transfer not found at the {kind.role}")
        return found

    def find(self, text: str) -> Transfer:
        """Return the only transfer whose id starts with *text*, or raise TransferUnknownError."""
        found = [
            each
            for each in self
            if len(text) >= MIN_PREFIX_DIGITS and each.record.id.startswith(text.lower())
        ]
        if len(found) != 1:
            raise TransferUnknownError(
                f"ambiguous id prefix {text!r} matches {len(found)} transfers"
                if found
                else f"transfer {text!r} not found",
                remedy=f"give at least {MIN_PREFIX_DIGITS} digits of a listed transfer's id",
            )
        return found[0]

    def add(self, transfer: Transfer) -> None:
        """Register a transfer, replacing any with its id, and start it if this node drives it."""
        self._transfers[transfer.id] = transfer
        transfer.notify = self._update_gauge_and_prune
        self._update_gauge_and_prune()
        if isinstance(transfer, OutgoingTransfer | PulledTransfer) and not transfer.ended:
            spans.context_with(transfer.span).run(transfer.context.start, transfer.run)

    def remove(self, transfer: Transfer) -> None:
        if self._transfers.get(transfer.id) is transfer:
            del self._transfers[transfer.id]
        self._update_gauge_and_prune()

    async def launch(
        self,
        kind: type[OutgoingTransfer | PulledTransfer],
        context: TransferContext,
        record: TransferRecord,
    ) -> Transfer:
        """Store and start a transfer; return an identical running one, or resume a failed one.

        Raises:
          SourceInvalidError, SourceReadError, PathDeniedError: a path cannot be sent.
          OSError: the record cannot be stored.
        """
        equal = next(
            (
                each
                for each in self.list_by_type(kind)
                if each.record.request_key == record.request_key
            ),
            None,
        )
        if equal is not None and not equal.ended:
            return equal
        if equal is not None and equal.state == "failed":
            record = record._replace(id=equal.record.id, prefix=equal.record.prefix, again=True)
        transfer = kind(context, record._replace(chunk_bytes=context.settings.chunk_bytes))
        if kind is OutgoingTransfer:
            async with open_source_files(transfer):
                pass  # fail early if a source cannot be sent
        await trio.to_thread.run_sync(transfer.store.save, transfer.record)
        self.add(transfer)
        return transfer

    def _update_gauge_and_prune(self) -> None:
        transfers = self._transfers.values()
        for state in UNFINISHED:
            STATES.set(sum(each.state == state for each in transfers), state)
        ended = [each for each in transfers if each.ended]
        for old in sorted(ended, key=lambda each: each.record.finished_at or 0.0)[:-MAX_ENDED]:
            del self._transfers[old.id]
