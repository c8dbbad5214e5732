"""The report of how a transfer was compressed: bytes by codec, CPU time, changes of the codec."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

R = TypeVar("R", bound=Record)

CODEC_LEVELS: Final = ("raw", "lz4", "zstd -5", "zstd 1", "zstd 3", "zstd 6", "zstd 9")
"""The codec levels, indexed by the engine's number (``native/include/nc_hde.h``)."""
REASONS: Final = (
    "the link's bandwidth was not known yet",
    "the link is the bottleneck: compressing more is faster",
    "the link's queue ran empty: compressing less is faster",
    "the type of content changed",
    "the CPU budget for compression was exhausted",
)
"""Indexed by the engine's number."""
MAX_DECISIONS: Final = 32


class CodecTotals(Record):
    """The chunks, content bytes and wire bytes of one encoding."""

    chunks: int = 0
    bytes: int = 0
    wire_bytes: int = 0

    def plus(self, other: CodecTotals) -> CodecTotals:
        """Return the sum of two compression codec totals: chunks, bytes and wire bytes."""
        return CodecTotals(
            self.chunks + other.chunks, self.bytes + other.bytes, self.wire_bytes + other.wire_bytes
        )

    def view(self) -> responses.Coded:
        return {"chunks": self.chunks, "bytes": self.bytes, "wire_bytes": self.wire_bytes}


class StageSeconds(Record):
    """CPU seconds of the engine's threads, by stage."""

    read: float = 0.0
    """Reading and checksumming the source."""
    zero: float = 0.0
    sample: float = 0.0
    delta: float = 0.0
    encode: float = 0.0
    seal: float = 0.0
    decode: float = 0.0
    """At the receiver: decompression, delta decoding and checksum."""

    def plus(self, other: StageSeconds) -> StageSeconds:
        """Return the stage-by-stage sum of two sets of CPU times."""
        return StageSeconds(*(mine + theirs for mine, theirs in zip(self, other, strict=True)))


class Decision(Record):
    """A change of codec during a transfer."""

    at: float  # seconds since the epoch
    before: str
    after: str
    why: str
    link_bps: int
    """The estimated link bandwidth, in bytes per second."""
    encode_bps: int
    """One thread's throughput with the new codec, in bytes per second; 0 for raw."""
    ratio: float

    def view(self) -> responses.CodingDecision:
        return {
            "at": self.at,
            "before": self.before,
            "after": self.after,
            "why": self.why,
            "link_bps": self.link_bps,
            "encode_bps": self.encode_bps,
            "ratio": self.ratio,
        }


ENCODINGS: Final = ("zero", "raw", "lz4", "zstd", "delta")
"""The report's :class:`CodecTotals` fields, in order."""


class CompressionReport(Record):
    zero: CodecTotals = CodecTotals()
    """All-zero chunks, which are not sent."""
    raw: CodecTotals = CodecTotals()
    lz4: CodecTotals = CodecTotals()
    zstd: CodecTotals = CodecTotals()
    delta: CodecTotals = CodecTotals()
    """Chunks sent as deltas; also counted under their codec above."""
    refused_bases: int = 0
    """Chunks resent in full because the receiver's base differed."""
    budget_chunks: int = 0
    """Chunks sent uncompressed because the CPU budget was exhausted."""
    cpu_seconds: StageSeconds = StageSeconds()
    decisions: tuple[Decision, ...] = ()
    """The most recent codec changes, oldest first."""

    @property
    def bytes(self) -> int:
        """Bytes of content, zeros included."""
        return self.zero.bytes + self.raw.bytes + self.lz4.bytes + self.zstd.bytes

    @property
    def wire_bytes(self) -> int:
        """The encoded size, excluding headers and including retransmissions."""
        return self.raw.wire_bytes + self.lz4.wire_bytes + self.zstd.wire_bytes

    def plus(self, other: CompressionReport) -> CompressionReport:
        decisions = sorted((*self.decisions, *other.decisions), key=lambda one: one.at)
        return CompressionReport(
            self.zero.plus(other.zero),
            self.raw.plus(other.raw),
            self.lz4.plus(other.lz4),
            self.zstd.plus(other.zstd),
            self.delta.plus(other.delta),
            self.refused_bases + other.refused_bases,
            self.budget_chunks + other.budget_chunks,
            self.cpu_seconds.plus(other.cpu_seconds),
            tuple(decisions[-MAX_DECISIONS:]),
        )

    @property
    def ratio(self) -> float | None:
        """The compression ratio excluding zeros; None if nothing was sent."""
        return (self.bytes - self.zero.bytes) / self.wire_bytes if self.wire_bytes else None

    def as_json(self) -> responses.CodingReport:
        cpu = StageSeconds(*(round(seconds, 6) for seconds in self.cpu_seconds))
        return {
            "bytes": self.bytes,
            "wire_bytes": self.wire_bytes,
            "ratio": round(self.ratio, 3) if self.ratio is not None else None,
            "zero": self.zero.view(),
            "raw": self.raw.view(),
            "lz4": self.lz4.view(),
            "zstd": self.zstd.view(),
            "delta": self.delta.view(),
            "refused_bases": self.refused_bases,
            "budget_chunks": self.budget_chunks,
            "cpu_seconds": {
                "read": cpu.read,
                "zero": cpu.zero,
                "sample": cpu.sample,
                "delta": cpu.delta,
                "encode": cpu.encode,
                "seal": cpu.seal,
                "decode": cpu.decode,
            },
            "decisions": [one.view() for one in self.decisions],
        }

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> CompressionReport:
        """Parse a report from :meth:`as_json` or an empty mapping; raise ValueError if invalid."""
        if not document:
            return EMPTY_REPORT
        try:
            return cls(
                **{
                    encoding: _parse_record(CodecTotals, document[encoding])
                    for encoding in ENCODINGS
                },
                refused_bases=_parse_json_number(document["refused_bases"], int),
                budget_chunks=_parse_json_number(document["budget_chunks"], int),
                cpu_seconds=_parse_record(StageSeconds, document["cpu_seconds"]),
                decisions=tuple(
                    _parse_record(Decision, one) for one in document["decisions"][-MAX_DECISIONS:]
                ),
            )
        except (KeyError, TypeError, AttributeError) as exc:
            raise ValueError("invalid compression report") from exc


EMPTY_REPORT: Final = CompressionReport()


def _parse_record(kind: type[R], values: Mapping[str, Any]) -> R:
    """Build a record from JSON values; raise KeyError, TypeError or ValueError if invalid."""
    found: dict[str, Any] = {}
    for name in kind._fields:
        value, of = values[name], str(kind.__annotations__[name])
        if of == "str":
            if not isinstance(value, str):
                raise ValueError(f"{name} is not a string")
            found[name] = value
        else:
            found[name] = _parse_json_number(value, int if of == "int" else float)
    return kind(**found)


def _parse_json_number(value: Any, kind: type[int] | type[float]) -> Any:
    # A bool is an int to isinstance, and a whole number is a float to JSON.
    if type(value) is not int and (kind is int or type(value) is not float):
        raise ValueError(f"{value!r} is not a valid number")
    return kind(value)
