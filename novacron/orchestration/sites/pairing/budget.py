"""Encodes and decodes the messages of one site, within its share of the node's time and memory.

A few KiB of deflate can hold millions of JSON values. Parsing them would stall the event loop, and
with it the leases of this site's own VMs. A thread is no way out, since the parser holds the GIL.
"""

from __future__ import annotations

import contextlib
import json
import math
import time
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Final, TypeVar

import trio
from pydantic import ValidationError

from novacron.errors import NetworkError
from novacron.orchestration.frame import peer_messages
from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.orchestration.sites.pairing.errors import SiteUnreachableError
from novacron.orchestration.sites.pairing.site_peers import MAX_MESSAGE_BYTES, MAX_MESSAGE_VALUES
from novacron.pacing.rates import Bucket
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError

MAX_WIRE_BYTES: Final = MAX_MESSAGE_BYTES + 4096
"""A message with its envelope."""
MAX_HELD_BYTES: Final = 128 * MIB
CPU_SHARE: Final = 0.1
BURST_SECONDS: Final = 1.0
_VALUE_BYTES: Final = 64
"""About what a parsed value takes beside its text."""
_OVERHEAD_BYTES: Final = 16 * 1024
"""About what the task that serves a message takes."""

Message = TypeVar("Message", bound=PeerMessage)


class Budget:
    """Messages beyond the share of CPU time wait, and those beyond the memory are refused."""

    def __init__(self, cpu_clock: Callable[[], float] = time.thread_time) -> None:
        self._cpu_clock = cpu_clock
        self._seconds = Bucket(CPU_SHARE, trio.current_time(), BURST_SECONDS)
        self._turn = trio.Lock()
        self._held = 0

    @contextlib.contextmanager
    def holding(self, size_bytes: int) -> Iterator[None]:
        """Count memory while the block runs. Raises SiteUnreachableError if too much is held."""
        size_bytes += _OVERHEAD_BYTES
        if self._held + size_bytes > MAX_HELD_BYTES:
            raise _overloaded_error(f"they may take {MAX_HELD_BYTES // MIB} MiB on a node")
        self._held += size_bytes
        try:
            yield
        finally:
            self._held -= size_bytes

    @contextlib.asynccontextmanager
    async def decoded(
        self, kind: type[Message], data: bytes, within: float
    ) -> AsyncIterator[Message]:
        """Yield the message, whose memory counts while the block runs. Raises NetworkError."""
        with contextlib.ExitStack() as held:
            async with self._timed(within):
                message = self._decode(kind, data, held)
            yield message

    def _decode(self, kind: type[Message], data: bytes, held: contextlib.ExitStack) -> Message:
        text = _inflate(data)
        if why := _why_too_long(text):
            raise _invalid_error(why)
        held.enter_context(self.holding(len(text) + _VALUE_BYTES * _count_values(text)))
        try:
            return kind.model_validate(_parse(text))
        except ValidationError as exc:
            first = exc.errors(include_url=False, include_input=False)[0]
            where = ".".join(map(str, first["loc"]))[:200]
            raise _invalid_error(f"{where}: {first['msg']}") from None

    def encode_response(self, message: PeerMessage) -> bytes:
        """Like :func:`encode`. The next requests wait for it, since a short one can ask for much."""
        with self.charged():
            return encode(message)

    @contextlib.asynccontextmanager
    async def _timed(self, within: float) -> AsyncIterator[None]:
        """Wait, in the order of arrival, until the site's earlier messages are paid for."""
        with trio.move_on_after(within) as patience:
            async with self._turn:
                await trio.sleep(self._seconds.wait(trio.current_time()))
        if patience.cancelled_caught:
            raise _overloaded_error(f"they may take {CPU_SHARE:.0%} of a node's time")
        with self.charged():
            yield

    @contextlib.contextmanager
    def charged(self) -> Iterator[None]:
        """Make later messages wait for the time that the block takes. It must not await."""
        began = self._cpu_clock()
        try:
            yield
        finally:
            self._seconds.take(self._cpu_clock() - began, trio.current_time())


def encode(message: PeerMessage) -> bytes:
    """Raises VmInvalidError for a message that the other site would refuse."""
    if why := _why_too_long(message.model_dump_json().encode()):
        raise VmInvalidError("the message for the other site is too long", why=why)
    return peer_messages.encode(message.model_dump(mode="json"))


def _inflate(data: bytes) -> bytes:
    """Return a message's JSON, of which one byte beyond the limit is enough to refuse it."""
    if data[:1] != b"{":
        try:
            data = zlib.decompressobj().decompress(data, MAX_WIRE_BYTES + 1)
        except zlib.error as exc:
            raise _invalid_error(str(exc)) from exc
    if data[:1] != b"{":
        raise _invalid_error("it is not a JSON object")
    return data


def _parse(text: bytes) -> object:
    try:
        return json.loads(text, parse_float=_finite, parse_constant=_finite)
    except (ValueError, RecursionError) as exc:
        raise _invalid_error(str(exc)) from exc


def _finite(text: str) -> float:
    """Any other number would make a record unreadable, and a response of the API no JSON."""
    if not math.isfinite(number := float(text)):
        raise ValueError("a number is not finite")
    return number


def _count_values(text: bytes) -> int:
    """Return an upper bound without parsing: these characters count within strings too."""
    return text.count(b",") + text.count(b"[") + text.count(b"{")


def _why_too_long(text: bytes) -> str:
    if len(text) > MAX_WIRE_BYTES:
        return f"it has more than {MAX_MESSAGE_BYTES} bytes"
    if _count_values(text) > MAX_MESSAGE_VALUES:
        return f"it has more than {MAX_MESSAGE_VALUES} values"
    return ""


def _invalid_error(why: str) -> NetworkError:
    return NetworkError("invalid message from the other site", why=why)


def _overloaded_error(limit: str) -> SiteUnreachableError:
    # A session passes on only the first part of an error.
    return SiteUnreachableError(f"too many messages between the sites ({limit})")
