"""Encodes the entries of this node's VMs, and keeps the text of each for as long as it is the same."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, cast

from novacron.api.json_text import JsonText, encode
from novacron.record import Record
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses

_UPTIME: Final = b'"uptime_seconds":'


class _Row(Record):
    """An entry without its uptime, and its text before and after that."""

    vm: responses.VmSummary
    head: bytes
    tail: bytes


class EncodedOwnVms:
    def __init__(self) -> None:
        self._rows: dict[VmId, _Row] = {}

    def in_place_of(self, vms: Iterable[responses.VmSummary]) -> list[responses.VmSummary]:
        """Return the text of *vms*, which a response that is sent as JSON takes for the list."""
        return cast("list[responses.VmSummary]", self.encode(vms))

    def encode(self, vms: Iterable[responses.VmSummary]) -> JsonText:
        """Return *vms* as a JSON array."""
        known, self._rows = self._rows, {}
        parts = [b"["]
        for vm in vms:
            uptime = vm["uptime_seconds"]
            timeless: responses.VmSummary = vm if uptime is None else {**vm, "uptime_seconds": None}
            row = known.get(vm["id"])
            if row is None or row.vm != timeless:
                head, _, tail = encode(timeless).partition(_UPTIME + b"null")
                row = _Row(timeless, head + _UPTIME, tail + b",")
            self._rows[vm["id"]] = row
            parts += (row.head, b"null" if uptime is None else b"%r" % uptime, row.tail)
        parts[-1] = parts[-1].removesuffix(b",") + b"]"
        return JsonText(parts)
