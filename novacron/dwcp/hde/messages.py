"""Compresses small messages with a zstd dictionary that both nodes have.

A 100-byte message has no history to match against, so it needs a trained dictionary to shrink.

Never use it for secrets next to attacker-chosen data: the compressed size leaks their similarity.
These messages hold only file names, sizes and hashes.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from novacron.dwcp.hde.dictionary import KEY, ZstdDictionary, read_dictionary, shipped_paths
from novacron.dwcp.hde.errors import CodedMessageError, DictionaryError
from novacron.errors import NovaCronError

if TYPE_CHECKING:
    import zstandard

MARK: Final = 0xC1
"""The first byte of a compressed message; msgpack never uses it as a type byte."""
FORMAT: Final = 1
HEADER: Final = struct.Struct(">BBH")
"""Marker, format and dictionary id."""
FRAME_MAGIC: Final = b"\x28\xb5\x2f\xfd"
"""The zstd frame magic, which the header replaces on the wire."""
MIN_BYTES: Final = 48
"""Shorter messages are not compressed: the headers alone take ten bytes."""
MAX_BYTES: Final = 1024 * 1024
MAX_RATIO: Final = 1024
"""Guards against decompression bombs; a message that compresses further is sent raw."""
LEVEL: Final = 6
"""5 % smaller than level 3 on the bundled samples (6 us instead of 3); level 9 gains nothing."""


class _ZstdContexts:
    """The zstd compressor and decompressor for one dictionary; not thread-safe."""

    def __init__(self, module: Any, dictionary: ZstdDictionary) -> None:
        self.dictionary = dictionary
        data = module.ZstdCompressionDict(dictionary.content, dict_type=module.DICT_TYPE_FULLDICT)
        self.compressor: zstandard.ZstdCompressor = module.ZstdCompressor(
            level=LEVEL,
            dict_data=data,
            write_content_size=True,
            write_dict_id=False,
            write_checksum=False,
        )
        self.decompressor: zstandard.ZstdDecompressor = module.ZstdDecompressor(
            dict_data=data, max_window_size=MAX_BYTES
        )


class MessageCodec:
    """Compresses and decompresses messages; not thread-safe, and empty until :meth:`load`.

    *retrained* is the operator's dictionary file, ``dwcp.hde.dictionary``.
    """

    def __init__(self, retrained: str | None = None) -> None:
        self.retrained = retrained
        self.faults: list[NovaCronError] = []
        self._contexts: dict[int, _ZstdContexts] = {}
        self._module: Any = None
        self._retrained_digest: bytes | None = None
        self.loaded = False

    def load(self) -> None:
        """Load the dictionaries, recording failures in :attr:`faults`. Blocks; idempotent."""
        if not self.loaded:
            self._load_dictionaries()
            self.loaded = True

    def _load_dictionaries(self) -> None:
        try:
            import zstandard
        except ImportError as exc:
            self.faults.append(
                DictionaryError(
                    "message compression is disabled",
                    why=f"cannot import the zstandard package: {exc}",
                    remedy="install zstandard in novacron's Python environment",
                )
            )
            return
        self._module = zstandard
        self._retrained_digest = self._dictionary_file_digest()
        paths = [(path, "") for path in shipped_paths()]
        if self.retrained:
            paths.append((Path(self.retrained), KEY))
        for path, key in paths:
            try:
                self.add(read_dictionary(path, key=key))
            except DictionaryError as exc:
                self.faults.append(exc)

    def retrained_has_changed(self) -> bool:
        """Return whether the operator's dictionary file changed since it was loaded. Blocks."""
        if not self.loaded or self._module is None:
            return False
        return self._dictionary_file_digest() != self._retrained_digest

    def _dictionary_file_digest(self) -> bytes | None:
        try:
            return read_dictionary(Path(self.retrained)).digest if self.retrained else None
        except DictionaryError:
            return None

    def add(self, found: ZstdDictionary) -> None:
        """Add a dictionary after :meth:`load`; raise DictionaryError if zstd cannot use it."""
        if self._module is None:
            raise DictionaryError("cannot use compression dictionaries", why="zstandard is missing")
        try:
            self._contexts[found.id] = _ZstdContexts(self._module, found)
        except self._module.ZstdError as exc:
            raise DictionaryError(
                f"cannot use the message dictionary {found.path}", why=str(exc)
            ) from exc

    @property
    def library(self) -> str:
        """The zstd version in use; empty if zstd is unavailable."""
        if self._module is None:
            return ""
        return ".".join(map(str, self._module.ZSTD_VERSION))

    @property
    def dictionaries(self) -> Sequence[ZstdDictionary]:
        """Return the loaded zstd dictionaries for compressing peer messages."""
        return [pair.dictionary for pair in self._contexts.values()]

    def best_shared_id(self, held: Mapping[int, bytes]) -> int:
        """Return the id of the best dictionary shared with *held* (id to SHA-256), or 0.

        Both ends choose alike: an operator's dictionary first, then the newest bundled one.
        """
        shared = [
            id for id, pair in self._contexts.items() if held.get(id) == pair.dictionary.digest
        ]
        return max(shared, default=0)

    def encode(self, message: bytes, dictionary: int) -> bytes:
        """Compress *message* with *dictionary*; return it unchanged if that is 0 or does not help."""
        pair = self._contexts.get(dictionary)
        if pair is None or not MIN_BYTES <= len(message) <= MAX_BYTES:
            return message
        coded = HEADER.pack(MARK, FORMAT, dictionary) + pair.compressor.compress(message)[4:]
        if len(coded) >= len(message) or len(message) > MAX_RATIO * len(coded):
            return message
        return coded

    def decode(self, body: bytes) -> bytes:
        """Decompress a peer's message, checking its size first; return a raw one unchanged.

        Raises:
          CodedMessageError: the message is invalid or uses an unknown dictionary.
        """
        if not is_compressed_message(body):
            return body
        if len(body) < HEADER.size:
            raise _invalid_compression_error(f"the header is truncated after {len(body)} bytes")
        _, format, dictionary = HEADER.unpack_from(body)
        if format != FORMAT:
            raise _invalid_compression_error(f"unsupported format {format}, expected {FORMAT}")
        pair = self._contexts.get(dictionary)
        if pair is None:
            raise _invalid_compression_error(f"unknown dictionary {dictionary}")
        frame = FRAME_MAGIC + body[HEADER.size :]
        try:
            declared = self._module.get_frame_parameters(frame)
        except self._module.ZstdError as exc:
            raise _invalid_compression_error(f"invalid zstd frame header: {exc}") from exc
        size = declared.content_size
        if size == self._module.CONTENTSIZE_UNKNOWN:
            raise _invalid_compression_error("the frame does not declare its content size")
        if size > MAX_BYTES:
            raise _invalid_compression_error(
                f"the declared size of {size} bytes exceeds the limit of {MAX_BYTES}"
            )
        if size > MAX_RATIO * len(body):
            raise _invalid_compression_error(
                f"expanding {len(body)} bytes to {size} exceeds the ratio limit of {MAX_RATIO}"
            )
        if declared.dict_id or declared.window_size > MAX_BYTES:
            raise _invalid_compression_error(
                "the frame requires another dictionary or too large a window"
            )
        try:
            message = pair.decompressor.decompress(
                frame, max_output_size=size, allow_extra_data=False
            )
        except (self._module.ZstdError, ValueError) as exc:
            raise _invalid_compression_error(str(exc)) from exc
        if len(message) != size:
            raise _invalid_compression_error(
                f"the frame declares {size} bytes but contains {len(message)}"
            )
        return message


def is_compressed_message(body: bytes) -> bool:
    return body[:1] == b"\xc1"


def _invalid_compression_error(why: str) -> CodedMessageError:
    return CodedMessageError("the peer sent an invalid compressed message", why=why)
