"""Single-core throughput of zero detection, delta encoding, chunking, lz4 and zstd, in GB/s.

``python -m bench.hde.micro [--json]``, and a part of ``python -m bench hde``.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench.harness import (
    BenchError,
    describe_environment,
    percentile,
    print_progress,
    run_interleaved,
)
from novacron._native import hde
from novacron._native.ffi import Pointer, native

MIB = 1024 * 1024
BUFFER_BYTES = {"cache": 256 * 1024, "memory": 64 * MIB}
"""One size fits in a core's L2 cache; the other must be read from RAM."""
CHUNK_BYTES = MIB
PAGE_BYTES = 4096
DIRTY_WORDS = (0, 1, 8, 64, 256)
"""Numbers of 8-byte words overwritten per page."""
CODED_BYTES = 4 * MIB
LEVELS = (("lz4", 1), ("zstd", -5), ("zstd", 1), ("zstd", 3), ("zstd", 6), ("zstd", 9))
BLOCKS = hde.BlockSizes(16 * 1024, 64 * 1024, 256 * 1024)
_WARM_UP_ROUNDS = 1
# Long enough to hide clock and cffi overhead, short enough that preemption hits one round at most.
_ROUND_NS = 20_000_000


class Codec:
    """The engine's compression, called from Python."""

    def __init__(self) -> None:
        self._c = c = native()
        opened = c.result("struct nc_codec *", "cannot open a codec", c.lib.nc_codec_open)
        self.pointer = c.ffi.gc(opened, c.lib.nc_codec_close)

    def encode(
        self, name: str, content: bytes, *, level: int = 3, capacity: int | None = None
    ) -> bytes | None:
        """Compress *content*; return None if it exceeds *capacity* or, by default, does not shrink."""
        c, number = self._c, hde.CODECS.index(name)
        out = bytearray(max(len(content) - 1, 0) if capacity is None else capacity)
        buffers = content, len(content), c.ffi.from_buffer(out), len(out)
        size = c.result(
            "size_t", "cannot encode", c.lib.nc_codec_encode, self.pointer, number, level, *buffers
        )
        return bytes(memoryview(out)[:size]) or None

    def decode(self, name: str, coded: bytes, size: int) -> bytearray:
        c, number, out = self._c, hde.CODECS.index(name), bytearray(size)
        buffers = bytes(coded), len(coded), c.ffi.from_buffer(out), size
        c.call("cannot decode", c.lib.nc_codec_decode, self.pointer, number, *buffers)
        return out


class _Buffers:
    """Owns the buffers of one measurement and splits them into chunks."""

    def __init__(self, size: int) -> None:
        loaded = native()
        self.lib = loaded.lib
        self.ffi = loaded.ffi
        self.size = size
        self.chunk = min(size, CHUNK_BYTES)
        self.error = loaded.ffi.new("struct nc_err *")
        self.memory: list[bytearray] = []

    def allocate(self, content: bytes | None = None, size: int | None = None) -> Pointer:
        memory = bytearray(size or self.size)
        if content is None:
            content = b"\1"  # prefault, so that no page fault is timed
        whole = content * (len(memory) // len(content) + 1)
        memory[:] = whole[: len(memory)]
        self.memory.append(memory)
        return self.ffi.from_buffer("uint8_t[]", memory)

    def chunks(self, *pointers: Pointer) -> list[tuple[Pointer, ...]]:
        """Return the pointers to each chunk, computed before timing starts."""
        return [
            tuple(pointer + at for pointer in pointers) for at in range(0, self.size, self.chunk)
        ]


class _TimedOperation:
    """An operation timed in a loop; *kept* keeps alive the buffers that *once* points into."""

    def __init__(self, size: int, once: Callable[[], object], kept: object = None) -> None:
        self._size = size
        self._once = once
        self._kept = kept
        self.rates: list[float] = []

    def __call__(self) -> None:
        turns = 0
        begin = time.thread_time_ns()
        while (spent := time.thread_time_ns() - begin) < _ROUND_NS:
            self._once()
            turns += 1
        self.rates.append(turns * self._size / spent)

    def summarize(self) -> dict[str, float]:
        measured = self.rates[_WARM_UP_ROUNDS:]
        return {
            "gb_per_s": round(percentile(measured, 0.5), 3),
            "iqr": round(percentile(measured, 0.75) - percentile(measured, 0.25), 3),
        }


def _overwrite_words(base: bytes, words: int, generator: random.Random) -> bytes:
    content = bytearray(base)
    for page in range(0, len(content), PAGE_BYTES):
        for _ in range(words):
            at = page + 8 * generator.randrange(PAGE_BYTES // 8)
            content[at : at + 8] = generator.randbytes(8)
    return bytes(content)


def _zero_check_benchmark(buffers: _Buffers) -> _TimedOperation:
    lib, size = buffers.lib, buffers.chunk
    chunks = [chunk for (chunk,) in buffers.chunks(buffers.allocate(b"\0"))]

    def once() -> None:
        for chunk in chunks:
            if not lib.nc_is_zero(chunk, size):
                raise BenchError("zero detection missed an all-zero chunk")

    return _TimedOperation(buffers.size, once, buffers)


def _memmove_benchmark(buffers: _Buffers) -> _TimedOperation:
    memmove, size = buffers.ffi.memmove, buffers.chunk
    chunks = buffers.chunks(buffers.allocate(b"abc"), buffers.allocate())

    def once() -> None:
        for source, target in chunks:
            memmove(target, source, size)

    return _TimedOperation(buffers.size, once, buffers)


def _chunking_benchmark(buffers: _Buffers) -> _TimedOperation:
    lib, size = buffers.lib, buffers.chunk
    noise = random.Random(3).randbytes(buffers.chunk)
    cdc = buffers.ffi.new("struct nc_cdc *", BLOCKS._asdict())
    most = size // BLOCKS.minimum + 1
    ends = buffers.ffi.new("size_t[]", most)
    chunks = [chunk for (chunk,) in buffers.chunks(buffers.allocate(noise))]

    def once() -> None:
        for chunk in chunks:
            lib.nc_cdc_ends(cdc, chunk, size, True, ends, most)

    return _TimedOperation(buffers.size, once, buffers)


def _delta_benchmarks(
    buffers: _Buffers, words: int
) -> tuple[_TimedOperation, _TimedOperation, float]:
    """Return the delta encoding and decoding benchmarks, and the compression ratio."""
    lib, size, error = buffers.lib, buffers.chunk, buffers.error
    generator = random.Random(words)
    # Up to 16 MiB: the CPU's branch predictor learns a shorter pattern.
    old = generator.randbytes(min(buffers.size, 16 * MIB))
    new = _overwrite_words(old, words, generator)
    capacity = size + lib.NC_DELTA_SPARE
    delta = buffers.allocate(size=capacity)
    chunks = buffers.chunks(buffers.allocate(new), buffers.allocate(old))
    sizes = [lib.nc_delta_encode(content, base, size, delta, capacity) for content, base in chunks]

    def encode() -> None:
        for content, base in chunks:
            lib.nc_delta_encode(content, base, size, delta, capacity)

    streams = [(buffers.allocate(size=made), made) for made in sizes]
    for (content, base), (stream, made) in zip(chunks, streams, strict=True):
        lib.nc_delta_encode(content, base, size, stream, made)
    target = buffers.allocate(size=size)

    def decode() -> None:
        for (_, base), (stream, made) in zip(chunks, streams, strict=True):
            if lib.nc_delta_decode(stream, made, base, target, size, error):
                raise BenchError("cannot decode a delta")

    encoder = _TimedOperation(buffers.size, encode, buffers)
    decoder = _TimedOperation(buffers.size, decode, buffers)
    return encoder, decoder, buffers.size / sum(sizes)


def _read_stdlib_sources() -> bytes:
    """Return the standard library's source code as a sample of compressible text."""
    found = bytearray()
    for path in sorted(Path(sysconfig.get_path("stdlib")).glob("*.py")):
        found += path.read_bytes()
        if len(found) >= CODED_BYTES:
            return bytes(found[:CODED_BYTES])
    if not found:
        raise BenchError("the standard library's source files are not installed")
    return bytes(found) * (CODED_BYTES // len(found) + 1)


def _codec_benchmarks(
    codec: Codec, name: str, level: int, content: bytes
) -> tuple[_TimedOperation, _TimedOperation, float]:
    chunks = [content[at : at + CHUNK_BYTES] for at in range(0, CODED_BYTES, CHUNK_BYTES)]
    coded = [codec.encode(name, chunk, level=level, capacity=2 * CHUNK_BYTES) for chunk in chunks]
    made = [chunk for chunk in coded if chunk is not None]

    def encode() -> None:
        for chunk in chunks:
            codec.encode(name, chunk, level=level)

    def decode() -> None:
        for chunk in made:
            codec.decode(name, chunk, CHUNK_BYTES)

    encoder, decoder = _TimedOperation(CODED_BYTES, encode), _TimedOperation(CODED_BYTES, decode)
    return encoder, decoder, CODED_BYTES / sum(map(len, made))


def _iter_benchmarks(codec: Codec) -> Iterator[tuple[str, str, _TimedOperation, float | None]]:
    for place, size in BUFFER_BYTES.items():
        yield "copy", place, _memmove_benchmark(_Buffers(size)), None
        yield "zero", place, _zero_check_benchmark(_Buffers(size)), None
        yield "cdc", place, _chunking_benchmark(_Buffers(size)), None
        for words in DIRTY_WORDS:
            encoder, decoder, ratio = _delta_benchmarks(_Buffers(size), words)
            yield f"delta {words} words a page", place, encoder, ratio
            yield f"undelta {words} words a page", place, decoder, None
    kinds = {"text": _read_stdlib_sources(), "noise": random.Random(1).randbytes(CODED_BYTES)}
    for kind, content in kinds.items():
        for name, level in LEVELS:
            encoder, decoder, ratio = _codec_benchmarks(codec, name, level, content)
            yield f"{name} {level}", kind, encoder, ratio
            yield f"un{name} {level}", kind, decoder, None


def measure(rounds: int = 5) -> dict[str, Any]:
    """Measure median encoding rates in GB (10^9 bytes) of content per second of thread CPU time.

    ``cache`` and ``memory`` use 256 KiB and 64 MiB buffers; ``text`` and ``noise`` are 4 MiB codec
    inputs in 1 MiB chunks. ``ratio`` is the compression ratio. The branch predictor learns the few
    changes in ``cache``, so ``memory`` shows the rate for new content.

    Raises BenchError if a codec's library is missing or *rounds* is less than 1.
    """
    if rounds < 1:
        raise BenchError("--rounds must be at least 1")
    if hde.available() != hde.CODECS:
        raise BenchError("; ".join(filter(None, map(hde.unavailable_reason, hde.CODECS))))
    result: dict[str, Any] = {
        "rounds": rounds,
        "versions": {name: hde.version(name) for name in hde.CODECS[1:]},
        "rates": {},
    }
    # Not interleaved: holding every subject's 64 MiB buffers at once would take over 1 GB.
    for name, where, subject, ratio in _iter_benchmarks(Codec()):
        run_interleaved([subject], rounds, warm_up=_WARM_UP_ROUNDS)
        figures = subject.summarize()
        if ratio is not None:
            figures["ratio"] = round(ratio, 2)
        result["rates"].setdefault(name, {})[where] = figures
        print_progress(".")
    print_progress("\n")
    return result


def as_text(result: dict[str, Any]) -> str:
    lines = []
    for places in (BUFFER_BYTES, ("text", "noise")):
        lines.append(f"{'GB/s of one core':26}" + "".join(f"{place:>22}" for place in places))
        for name, rates in result["rates"].items():
            if not any(place in rates for place in places):
                continue
            cells = [
                f"{rates[place]['gb_per_s']:.2f}"
                + (f" ({rates[place]['ratio']:.4g}:1)" if "ratio" in rates[place] else "")
                for place in places
            ]
            lines.append(f"{name:26}" + "".join(f"{cell:>22}" for cell in cells))
        lines.append("")
    versions = ", ".join(f"{name} {version}" for name, version in result["versions"].items())
    return "\n".join([*lines, f"medians of {result['rounds']} rounds; {versions}"])


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.hde.micro", description=__doc__, allow_abbrev=False
    )
    parser.add_argument("--json", action="store_true", help="print only the JSON result")
    parser.add_argument("--rounds", type=int, default=5, help="rounds measured (default: 5)")
    args = parser.parse_args(arguments)
    try:
        result = measure(args.rounds)
    except BenchError as exc:
        sys.stderr.write(f"bench hde_micro: {exc}\n")
        return 1
    result["environment"] = describe_environment()
    print(json.dumps(result, indent=2) if args.json else as_text(result))
    return 0


if __name__ == "__main__":
    sys.exit(main())
