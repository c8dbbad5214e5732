"""Transfer protocol requests and responses; see ``docs/reference/amst-links.md``.

Each field is annotated with its check, and a peer's message is checked before anything acts on it.
Annotations are objects here, not strings, so that a boot need not compile them.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, ClassVar, Final, Self, get_args

from novacron.dwcp.amst.transfers.options import (
    MAX_PATH_BYTES,
    MAX_PATHS,
    TENANT_PATTERN,
    DedupPolicy,
    OnChange,
)
from novacron.dwcp.hde.blocks.core import DIGEST_BYTES, MAX_BLOCKS, MAX_PLACES_BYTES
from novacron.dwcp.link import MAX_CHUNK_BYTES, MAX_LANES, MIN_CHUNK_BYTES
from novacron.dwcp.messages import (
    Message,
    binary,
    boolean,
    integer,
    list_of,
    nested,
    one_of,
    optional,
    text,
)
from novacron.errors import NovaCronError

MAX_ENTRIES: Final = 64
"""Per message: a peer protocol payload holds 4096 values, and an entry takes 23."""
HAVE_CHUNKS: Final = 65536
"""Chunks per ``amst.have`` response; their checksums take 256 KiB."""
MAX_RUNS_BYTES: Final = 192 * 1024
WANTED: Final = ("wanted", "blocks")
"""States of an entry that is to be sent."""
NO_SCHEME: Final = 0
_CHUNK_STEP_BYTES: Final = 4096


class Checked(Message):
    """A message whose fields are ``Annotated[type, check]``."""

    _inner: "ClassVar[dict[str, type[Message]]]"
    """The fields that hold a message, or a list of messages."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        fields = {name: get_args(cls.__annotations__[name]) for name in cls._fields}
        cls.checks = {name: check for name, (_, check) in fields.items()}
        cls._inner = {
            name: inner
            for name, (kind, _) in fields.items()
            for inner in (kind, *get_args(kind))
            if isinstance(inner, type) and issubclass(inner, Message)
        }

    @classmethod
    def _read(cls, values: Mapping[str, Any]) -> Self:
        """Build the message from decoded fields, including its nested messages."""
        values = dict(values)
        for name, kind in cls._inner.items():
            if isinstance(values[name], list):
                values[name] = [kind._read(item) for item in values[name]]
            elif values[name] is not None:
                values[name] = kind._read(values[name])
        return super()._read(values)


def truncate_utf8(value: str, max_bytes: int) -> str:
    return value.encode("utf-8", "replace")[:max_bytes].decode("utf-8", "ignore")


def _check_chunk_size_field(value: Any) -> str:
    if type(value) is int and value in range(
        MIN_CHUNK_BYTES, MAX_CHUNK_BYTES + 1, _CHUNK_STEP_BYTES
    ):
        return ""
    return f"must be {MIN_CHUNK_BYTES} to {MAX_CHUNK_BYTES}, a multiple of {_CHUNK_STEP_BYTES}"


def _check_tenant_name(value: Any) -> str:
    valid = type(value) is str and re.fullmatch(TENANT_PATTERN, value)
    return "" if valid else "must be 1 to 64 letters, digits, dots, dashes and underscores"


# Older nodes truncate display-only paths one byte later.
_path = text(MAX_PATH_BYTES + 1)
_Path = Annotated[str, _path]
_Id = Annotated[bytes, binary(16)]
_Hash = Annotated[bytes, binary(32)]
_Flag = Annotated[bool, boolean]
_Index = Annotated[int, integer(0, (1 << 32) - 1)]
_Number = Annotated[int, integer(1, (1 << 32) - 1)]
_Size = Annotated[int, integer(0, (1 << 63) - 1)]
_Sentence = Annotated[str, text(1024)]
_Runs = Annotated[bytes, binary(0, MAX_RUNS_BYTES)]
_Priority = Annotated[int, integer(0, 255)]
_OnChange = Annotated[OnChange, one_of(*get_args(OnChange))]
_Policy = Annotated[str, one_of(*get_args(DedupPolicy))]


class ErrorReport(Checked):
    """An error on the wire; the first field of every response holds one, or None."""

    code: Annotated[str, text(64)]
    what: _Sentence
    why: Annotated[str, text(4096)]
    remedy: _Sentence
    key: Annotated[str, text(128)]

    @classmethod
    def from_error(cls, exc: NovaCronError) -> Self:
        what, remedy = truncate_utf8(exc.what, 1024), truncate_utf8(exc.remedy, 1024)
        return cls(exc.code[:64], what, truncate_utf8(exc.why, 4096), remedy, exc.key[:128])


_ErrorReport = Annotated[ErrorReport | None, optional(nested(ErrorReport))]


class Outcome(Checked):
    """The response to a request that returns no data."""

    trouble: _ErrorReport


class Begin(Checked):
    """Sender: start or resume a transfer. The receiver first ends any previous attempt.

    ``path``: the destination; ignored if ``expected``, the id of a pull, is set. ``into``: the
    destination is a directory to put the entries in, even a single one.
    """

    transfer: _Id
    link: _Id
    path: _Path
    into: _Flag
    overwrite: _Flag
    on_change: _OnChange
    priority: _Priority
    expected: Annotated[bytes | None, optional(binary(16))]


class Begun(Checked):
    """``resumed``: the receiver knew the transfer. ``destination``: where it writes, for display."""

    trouble: _ErrorReport
    checksum: Annotated[str, one_of("crc32")] = "crc32"
    resumed: _Flag = False
    destination: _Path = ""


class AskDedup(Checked):
    """Sender, once after :class:`Begin`: the tenant and deduplication policy. ``scheme``: the
    chunking scheme, 0 for none. ``min_bytes``: smaller files are not deduplicated."""

    transfer: _Id
    tenant: Annotated[str, _check_tenant_name]
    policy: _Policy
    scheme: _Index
    min_bytes: _Size


class Dedup(Checked):
    """The deduplication response: the requesting node's ``policy``; ``scheme`` 0 declines."""

    trouble: _ErrorReport
    policy: _Policy = "never"
    scheme: _Index = NO_SCHEME


class Entry(Checked):
    """One file or directory. ``path`` is relative to the destination. ``identity`` changes when the
    source does. ``number`` and ``generation`` name the object on the link."""

    entry: _Index
    number: _Number
    generation: _Index
    path: _Path
    kind: Annotated[str, one_of("file", "dir")]
    size: _Size
    mode: Annotated[int, integer(0, 0o7777)]
    mtime_ns: Annotated[int, integer(-(1 << 63), (1 << 63) - 1)]
    sparse: _Flag
    chunk_bytes: Annotated[int, _check_chunk_size_field]
    identity: _Hash


class Entries(Checked):
    """Sender: the next entries, and the transfer's totals so far."""

    transfer: _Id
    total_files: _Size
    total_bytes: _Size
    entries: Annotated[list[Entry], list_of(nested(Entry), MAX_ENTRIES, 1)]


class EntryState(Checked):
    """The receiver's decision on an entry.

    ``wanted``: send it now, or after :class:`Start` if ``held`` (chunks) is not 0. ``blocks``: send
    it after :class:`Blocks` and :class:`Start`. ``done``: skip it. ``refused``: see ``trouble``.
    """

    entry: _Index
    state: Annotated[str, one_of(*WANTED, "done", "refused")]
    held: _Size
    trouble: _ErrorReport


class EntriesTaken(Checked):
    trouble: _ErrorReport
    entries: Annotated[Sequence[EntryState], list_of(nested(EntryState), MAX_ENTRIES)] = ()


class Blocks(Checked):
    """Sender: a page of a file's blocks, in order. ``begin``: where the previous page ended.
    ``places``: packed by :func:`~novacron.dwcp.hde.blocks.core.pack_places`. ``end``: up to here every
    byte outside the blocks is zero. ``last``: no page follows."""

    transfer: _Id
    entry: _Index
    begin: _Size
    end: _Size
    places: Annotated[bytes, binary(0, MAX_PLACES_BYTES)]
    digests: Annotated[bytes, binary(0, MAX_BLOCKS * DIGEST_BYTES)]
    last: _Flag


class BlocksHeld(Checked):
    """A bitmap of the offered blocks that the receiver copied; journalled chunks are skipped."""

    trouble: _ErrorReport
    held: Annotated[bytes, binary(0, MAX_BLOCKS // 8)] = b""


class AskHave(Checked):
    """Sender: list the receiver's chunks of an object, starting at chunk ``first``."""

    transfer: _Id
    entry: _Index
    first: _Size


class HavePage(Checked):
    """``runs``: the chunks, packed (:mod:`~novacron.dwcp.runs`). ``leaves``: their checksums.
    ``next``: where the next page begins, 0 after the last."""

    trouble: _ErrorReport
    runs: _Runs = b""
    leaves: Annotated[bytes, binary(0, HAVE_CHUNKS * 4)] = b""
    next: _Size = 0


class Start(Checked):
    """Sender: discard the mismatched chunks in ``drop`` (or all), then expect the object."""

    transfer: _Id
    entry: _Index
    drop_all: _Flag
    drop: _Runs


class FinishObject(Checked):
    entry: _Index
    root: _Hash


class Finish(Checked):
    """Sender: these objects are complete; verify their tree hashes and commit the files."""

    transfer: _Id
    objects: Annotated[list[FinishObject], list_of(nested(FinishObject), MAX_ENTRIES, 1)]


class FinishedObject(Checked):
    entry: _Index
    trouble: _ErrorReport


class Finished(Checked):
    trouble: _ErrorReport
    objects: Annotated[Sequence[FinishedObject], list_of(nested(FinishedObject), MAX_ENTRIES)] = ()


class Drop(Checked):
    """Sender: this attempt skips the entry; the receiver keeps its partial file."""

    transfer: _Id
    entry: _Index
    trouble: Annotated[ErrorReport, nested(ErrorReport)]


class FileFault(Checked):
    path: _Path
    why: _Sentence


class Skipped(Checked):
    """Sender: the number of skipped files and the first few, for reporting at the receiver."""

    transfer: _Id
    total: _Size
    first: Annotated[list[FileFault], list_of(nested(FileFault), MAX_ENTRIES)]


class End(Checked):
    """Sender: the transfer ended. Partial files remain if it failed, not if it was cancelled."""

    transfer: _Id
    state: Annotated[str, one_of("done", "failed", "cancelled")]
    trouble: _ErrorReport


class Control(Checked):
    """Receiver: an operator's command for the sender to execute."""

    transfer: _Id
    action: Annotated[str, one_of("pause", "resume", "cancel", "limit")]
    limit_bps: _Size


class Pause(Checked):
    """Sender: the transfer was paused, or resumed."""

    transfer: _Id
    paused: _Flag


class Pull(Checked):
    """Receiver: send these paths. Repeating the request starts no second transfer."""

    transfer: _Id
    paths: Annotated[list[str], list_of(_path, MAX_PATHS, 1)]
    recursive: _Flag
    on_change: _OnChange
    priority: _Priority
    limit_bps: _Size
    deadline_ms: _Size  # relative to now; 0 for no deadline
    again: _Flag  # start the transfer even if it failed before


class OpenStream(Checked):
    """Open a byte stream to ``service``. Object ``number`` carries the caller's bytes, ``back`` the
    service's. ``window``: bytes that may be unread, in each direction."""

    stream: _Id
    link: _Id
    number: _Number
    back: _Number
    window: Annotated[int, integer(65536, 1 << 32)]
    service: Annotated[str, text(64)]


class OpenLane(Checked):
    """Open a byte stream on a ``lane``; with ``buffers``, the caller's segments are delivered whole.
    Only on a link that has negotiated ``lanes``."""

    stream: Annotated[OpenStream, nested(OpenStream)]
    lane: Annotated[int, integer(0, MAX_LANES - 1)]
    buffers: Annotated[bool, boolean]


REQUESTS: Final[dict[type[Message], tuple[str, Callable[[ErrorReport | None], Message]]]] = {
    Begin: ("amst.begin", Begun),
    AskDedup: ("amst.dedup", Dedup),
    Entries: ("amst.entries", EntriesTaken),
    Blocks: ("amst.blocks", BlocksHeld),
    AskHave: ("amst.have", HavePage),
    Start: ("amst.start", Outcome),
    Finish: ("amst.finish", Finished),
    Drop: ("amst.drop", Outcome),
    Skipped: ("amst.skipped", Outcome),
    End: ("amst.end", Outcome),
    Control: ("amst.control", Outcome),
    Pause: ("amst.pause", Outcome),
    Pull: ("amst.pull", Outcome),
    OpenStream: ("amst.stream", Outcome),
    OpenLane: ("amst.lane", Outcome),
}
"""The method and response type of each request; a refusal leaves the other fields default."""
