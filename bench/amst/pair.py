"""A pair of worker processes joined by an AMST link, and timed transfers between them."""

from __future__ import annotations

import contextlib
import datetime
import json
import os
import secrets
import select
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from bench.harness import ROOT, BenchError, child_environment, python_command
from bench.processes import GIB

SHARED_MEMORY = Path("/dev/shm")
CHUNK_BYTES = 1 << 20
WINDOW_BYTES = 64 << 20
"""The chunk and window sizes match a node's defaults."""
START_TIMEOUT_SECONDS = 300.0
"""Covers all setup before a measurement, which prefaults several GiB."""
_RANDOM_BYTES = 16 << 20


def default_threads() -> int:
    """Return a node's default number of engine threads."""
    return min(4, len(os.sched_getaffinity(0)))


@dataclass(frozen=True, slots=True)
class LinkSetup:
    """Settings of the link under test."""

    encrypt: bool = True
    streams: int = 1
    adaptive: bool = False
    threads: int = 2
    chunk_bytes: int = CHUNK_BYTES
    window_bytes: int = WINDOW_BYTES
    congestion: str = "auto"
    """With ``auto`` the algorithm is selected by the peer's address, as on a node."""
    piped: bool = False
    """Send as a byte stream, as a live migration does."""
    protocol: int = 3
    certificate: str = ""
    """File with a certificate and its key, for protocol 1."""


@dataclass(frozen=True, slots=True)
class Transfer:
    size: int
    seconds: float
    """From the start of sending until everything was acknowledged and written."""
    sender_cpu_seconds: float
    receiver_cpu_seconds: float
    congestion: str
    durable_seconds: float | None = None
    """Like ``seconds``, but until the file was synced and renamed."""
    tail_seconds: float | None = None
    """Upper bound on the time for the last 1 % (only whole chunks count); None if not sampled."""

    @property
    def gbps(self) -> float:
        return self.size * 8 / 1e9 / self.seconds

    @property
    def cpu_s_per_gib(self) -> float:
        return (self.sender_cpu_seconds + self.receiver_cpu_seconds) / (self.size / GIB)


class Worker:
    """A context manager for a child process that serves JSON requests; exit kills the process."""

    def __init__(
        self, name: str, prefix: Sequence[str] = (), module: str = "bench.amst.worker"
    ) -> None:
        self.name = name
        self._buffer = b""
        # Use a file: an unread pipe would fill up and block the worker.
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115  (closed in __exit__)
        self._process = subprocess.Popen(
            [*prefix, *python_command("-m", module)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            start_new_session=True,
            cwd=ROOT,
            env=child_environment(),
            bufsize=0,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exc: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout, self._errors):
            assert pipe is not None
            pipe.close()

    def send_request(self, do: str, **request: Any) -> None:
        """Send one request without waiting; call :meth:`read_response` before the next."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(json.dumps({"do": do, **request}).encode() + b"\n")
        except BrokenPipeError:
            raise self._build_error("exited") from None

    def read_response(self, timeout: float) -> dict[str, Any]:
        """Return the next response, or raise BenchError after *timeout* seconds."""
        assert self._process.stdout is not None
        deadline = time.monotonic() + timeout
        while b"\n" not in self._buffer:
            left = max(0.0, deadline - time.monotonic())
            if not select.select([self._process.stdout], [], [], left)[0]:
                raise self._build_error(f"did not respond within {timeout:g} s")
            data = self._process.stdout.read(1 << 16)
            if not data:
                raise self._build_error("exited")
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        answer: dict[str, Any] = json.loads(line)
        return answer

    def call(
        self, do: str, timeout: float = START_TIMEOUT_SECONDS, **request: Any
    ) -> dict[str, Any]:
        self.send_request(do, **request)
        return self.read_response(timeout)

    def _build_error(self, what: str) -> BenchError:
        words = os.pread(self._errors.fileno(), 1 << 20, 0).decode(errors="replace")
        return BenchError(f"the AMST {self.name} {what}:\n{words[-2000:]}")


@dataclass(frozen=True, slots=True)
class LinkEnds:
    """The sender and receiver of a connected link."""

    setup: LinkSetup
    size: int
    sender: Worker
    receiver: Worker
    congestion: str
    """The congestion control algorithm of the sender's connections."""


@contextlib.contextmanager
def open_link(
    setup: LinkSetup,
    source: Path,
    target: Path,
    *,
    size: int | None = None,
    mapped: bool = True,
    host: str = "127.0.0.1",
    sender_prefix: Sequence[str] = (),
    receiver_prefix: Sequence[str] = (),
) -> Iterator[LinkEnds]:
    """Start two workers and connect a link from *source* to *target*, which is recreated.

    Both files are mapped and prefaulted if *mapped*, otherwise used by descriptor. The prefixes
    start the workers in other namespaces, where *host* is the receiver's address.

    Raises:
      BenchError: A worker failed or did not respond.
    """
    size = source.stat().st_size if size is None else size
    common = {
        "size": size,
        "mapped": mapped,
        "host": host,
        "protocol": setup.protocol,
        "certificate": setup.certificate,
        "encrypt": setup.encrypt,
        "threads": setup.threads,
        "chunk_bytes": setup.chunk_bytes,
        "window_bytes": setup.window_bytes,
        "congestion": setup.congestion,
        "link": secrets.token_hex(16),
        "secret": secrets.token_hex(32),
    }
    with Worker("receiver", receiver_prefix) as receiver, Worker("sender", sender_prefix) as sender:
        receiver.send_request("open", role="receiver", path=str(target), **common)
        sender.send_request("open", role="sender", path=str(source), **common)
        port = receiver.read_response(START_TIMEOUT_SECONDS)["port"]
        sender.read_response(START_TIMEOUT_SECONDS)
        made = sender.call("connect", port=port, streams=setup.streams, adaptive=setup.adaptive)
        yield LinkEnds(setup, size, sender, receiver, made["congestion"])


def run_transfer(
    ends: LinkEnds,
    source: Path,
    *,
    timeout: float = 300.0,
    rename: Path | None = None,
    interval: float = 0.0,
) -> Transfer:
    """Time one transfer of the source, then verify the received data.

    With *interval*, the sender samples its progress that often (in seconds) for ``tail_seconds``.

    Raises:
      BenchError: The transfer exceeded *timeout* seconds or corrupted the data.
    """
    if ends.setup.piped:
        for end in (ends.receiver, ends.sender):
            end.call("pipe")
            end.send_request("pour")
    else:
        ends.receiver.call("expect")
        ends.receiver.send_request(
            "finish", within=timeout, rename=None if rename is None else str(rename)
        )
        ends.sender.send_request("send", within=timeout, interval=interval)
    sent = ends.sender.read_response(timeout + 1)
    received = ends.receiver.read_response(timeout + 1)
    if not ends.receiver.call("compare", timeout, path=str(source))["same"]:
        raise BenchError(f"AMST corrupted the transfer: the received data differs from {source}")
    durable = received.get("durable")
    early = [moment for moment, done in sent.get("moments", ()) if done < 0.99 * ends.size]
    end = max(sent["ended"], received["ended"])
    return Transfer(
        size=ends.size,
        seconds=end - sent["began"],
        sender_cpu_seconds=sent["cpu_seconds"],
        receiver_cpu_seconds=received["cpu_seconds"],
        congestion=ends.congestion,
        durable_seconds=None if durable is None else max(durable, end) - sent["began"],
        tail_seconds=end - max(early, default=sent["began"]) if interval else None,
    )


def write_random(path: Path, size: int) -> None:
    """Write a world-readable file of random bytes, which cannot be compressed or deduplicated."""
    with path.open("wb") as file:
        while size > 0:
            size -= file.write(os.urandom(min(size, _RANDOM_BYTES)))
    path.chmod(0o644)


def write_certificate(path: Path) -> None:
    """Write a self-signed certificate and its key, which both ends present and trust."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "bench")])
    now = datetime.datetime.now(datetime.UTC)
    day = datetime.timedelta(days=1)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - day)
        .not_valid_after(now + day)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, hashes.SHA256())
    )
    path.write_bytes(
        certificate.public_bytes(serialization.Encoding.PEM)
        + key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.NoEncryption(),
        )
    )


def parse_size(words: str) -> int:
    """Parse a size such as ``2G``, ``256M``, ``64K`` or ``65536``, or raise BenchError."""
    factors = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}
    digits, factor = words, 1
    if words[-1:].upper() in factors:
        digits, factor = words[:-1], factors[words[-1].upper()]
    if not digits.isascii() or not digits.isdigit() or int(digits) == 0:
        raise BenchError(f"{words!r} is not a size such as 2G, 256M or 65536")
    return int(digits) * factor


def parse_counts(words: str, what: str) -> tuple[int, ...]:
    """Parse comma-separated positive integers for the option *what*, or raise BenchError."""
    try:
        found = tuple(int(word) for word in words.split(","))
    except ValueError:
        found = ()
    if not found or min(found) < 1:
        raise BenchError(f"{what} must be comma-separated positive numbers, not {words!r}")
    return found
