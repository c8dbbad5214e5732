"""Turns the frames of a download into pieces, and proves on the way that they form a tree."""

from __future__ import annotations

from novacron.vm.file_reader import wire
from novacron.vm.file_reader.entries import MAX_DEPTH, FilePath, Hole, Kind, Member, Piece
from novacron.vm.file_reader.wire import Frame, ProtocolError, Reply


class TreeCheck:
    """Entries come depth first, and siblings in ascending order.

    So no path can come twice, and none can lead through a link, although only the latest is kept.
    """

    def __init__(self, top_name: bytes) -> None:
        self._top_name = top_name
        self._latest: Member | None = None
        self._missing_bytes = 0

    @property
    def unfinished_file(self) -> FilePath | None:
        return self._latest.path if self._latest and self._missing_bytes else None

    def take(self, frame: Frame) -> Piece:
        if frame.type is Reply.DATA:
            self._count(len(frame.payload))
            return frame.payload
        if frame.type is Reply.HOLE:
            hole = Hole(wire.parse_number(frame, Reply.HOLE))
            self._count(hole.size_bytes)
            return hole
        self._latest = self._member(frame)
        self._missing_bytes = self._latest.entry.size_bytes
        return self._latest

    def finish(self) -> None:
        if self._latest is None or self._missing_bytes:
            raise ProtocolError("a download ended early")

    def _count(self, size_bytes: int) -> None:
        if not 0 < size_bytes <= self._missing_bytes:
            raise ProtocolError("content does not fit its file")
        self._missing_bytes -= size_bytes

    def _member(self, frame: Frame) -> Member:
        if self._latest is None:
            return Member((), wire.parse_entry(frame, named=self._top_name)[1])
        if self._missing_bytes:
            raise ProtocolError("a file ended early")
        depth, entry = wire.parse_entry(frame)
        before = self._latest.path
        deepest = len(before) + (self._latest.entry.kind is Kind.FOLDER)
        if not 0 < depth <= min(deepest, MAX_DEPTH):
            raise ProtocolError("an entry is in no folder")
        if depth <= len(before) and entry.name <= before[depth - 1]:
            raise ProtocolError("entries are out of order")
        return Member((*before[: depth - 1], entry.name), entry)
