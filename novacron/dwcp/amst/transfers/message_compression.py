"""Compresses the messages of the transfer protocol with a dictionary that both nodes have.

Negotiation never delays a request: messages go uncompressed until it completes. The result lasts
for the session.
"""

import itertools
import logging
import os
from pathlib import Path
from typing import Annotated, Any, Final
from weakref import WeakKeyDictionary

import trio

from novacron.durable import make_directory
from novacron.dwcp.amst.transfers.messages import Checked
from novacron.dwcp.errors import MessageError
from novacron.dwcp.hde.messages import MessageCodec, is_compressed_message
from novacron.dwcp.messages import binary, integer, list_of, nested, pack, unpack
from novacron.errors import NetworkError
from novacron.network.session import PeerSession
from novacron.observe import Counter

logger = logging.getLogger("novacron.dwcp.hde")

DICTIONARIES: Final = "amst.dictionaries"
MAX_DICTIONARIES: Final = 64
MAX_SAMPLES: Final = 1024
MAX_SAMPLE_BYTES: Final = 16 * 1024
"""Longer messages are mostly checksums and useless as training samples."""
_TIMEOUT_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 60.0
_MAX_QUEUED: Final = 64
"""Queue size for pending negotiations and training samples; overflow is dropped."""

MESSAGE_BYTES: Final = Counter(
    "novacron_dwcp_message_bytes_total",
    "Bytes of transfer requests and responses, before compression.",
    ("direction",),
)
SAVED_BYTES: Final = Counter(
    "novacron_dwcp_message_saved_bytes_total",
    "Bytes of transfer requests and responses saved by dictionary compression.",
    ("direction",),
)


class DictionaryRef(Checked):
    id: Annotated[int, integer(1, 0xFFFF)]
    digest: Annotated[bytes, binary(32)]


class DictionariesRequest(Checked):
    held: Annotated[list[DictionaryRef], list_of(nested(DictionaryRef), MAX_DICTIONARIES)]


class DictionariesResponse(Checked):
    """The id of the dictionary that both nodes will use; 0 for none."""

    dictionary: Annotated[int, integer(0, 0xFFFF)]


class MessageCompressor:
    """Compresses transfer messages, and saves training samples in *sample_dir* if given."""

    def __init__(self, codec: MessageCodec | None = None, sample_dir: Path | None = None) -> None:
        self.codec = codec if codec is not None else MessageCodec()
        self._sample_dir = sample_dir
        self._names = itertools.cycle(range(MAX_SAMPLES))
        self._agreed: WeakKeyDictionary[PeerSession, int] = WeakKeyDictionary()
        self._send, self._receive = trio.open_memory_channel[PeerSession | bytes](_MAX_QUEUED)
        self._loading = trio.Lock()

    async def run(self) -> None:
        """Negotiate dictionaries with peers and save training samples, until cancelled."""
        if self.codec.retrained is not None:
            # Report a corrupt dictionary at boot rather than during a transfer.
            await self._load_dictionaries()
        async with trio.open_nursery() as nursery:
            async for item in self._receive:
                if isinstance(item, bytes):
                    await self._save_training_sample(item)
                else:
                    # One task per session, so that a slow peer delays no other.
                    nursery.start_soon(self._negotiate_dictionary, item)

    async def _load_dictionaries(self) -> None:
        async with self._loading:
            if not self.codec.loaded:
                await trio.to_thread.run_sync(self.codec.load)
                for fault in self.codec.faults:
                    logger.warning("%s", fault)

    async def _negotiate_dictionary(self, session: PeerSession) -> None:
        await self._load_dictionaries()
        held = [DictionaryRef(one.id, one.digest) for one in self.codec.dictionaries]
        if not held:
            return
        try:
            body = await session.request(
                DICTIONARIES, pack(DictionariesRequest(held)), within=_TIMEOUT_SECONDS
            )
            chosen = unpack(DictionariesResponse, body).dictionary
            if chosen and chosen not in {one.id for one in held}:
                raise MessageError("the peer chose an unknown compression dictionary")
        except (NetworkError, MessageError) as exc:
            # The peer may be an older release, or its DWCP may not be up yet.
            logger.debug("dictionary negotiation failed: %s", exc, extra={"peer": session.node_id})
            await trio.sleep(_RETRY_SECONDS)
            if not session.ended.is_set() and self._agreed.get(session) == 0:
                del self._agreed[session]
            return
        self._agreed[session] = chosen

    async def handle_negotiation(self, session: PeerSession, body: bytes) -> bytes:
        """Handle a :data:`DICTIONARIES` request by choosing a dictionary that both nodes have."""
        request = unpack(DictionariesRequest, body)
        await self._load_dictionaries()
        held = {one.id: one.digest for one in request.held}
        chosen = self._agreed[session] = self.codec.best_shared_id(held)
        return pack(DictionariesResponse(chosen))

    def encode(self, session: PeerSession, message: bytes) -> bytes:
        """Compress *message* with the dictionary negotiated for *session*, if any."""
        agreed = self._agreed.get(session)
        if agreed is None:
            self._agreed[session] = 0
            self._queue_negotiation_or_sample(session)
        body = self.codec.encode(message, agreed or 0)
        self._count_and_sample_message("sent", message, body)
        return body

    async def decode(self, body: bytes) -> bytes:
        """Decompress a message body; raise CodedMessageError if it is invalid."""
        if is_compressed_message(body) and not self.codec.loaded:
            # This component restarted, but the session and its negotiated dictionary live on.
            await self._load_dictionaries()
        message = self.codec.decode(body)
        self._count_and_sample_message("received", message, body)
        return message

    def _count_and_sample_message(self, direction: str, message: bytes, body: bytes) -> None:
        """Count a peer message's bytes in the metrics; maybe save it to train a dictionary."""
        MESSAGE_BYTES.inc(direction, by=len(message))
        SAVED_BYTES.inc(direction, by=len(message) - len(body))
        if self._sample_dir is not None and len(message) <= MAX_SAMPLE_BYTES:
            self._queue_negotiation_or_sample(message)

    def _queue_negotiation_or_sample(self, item: PeerSession | bytes) -> None:
        """Queue a session for dictionary negotiation, or a message as a training sample."""
        try:
            self._send.send_nowait(item)
        except trio.WouldBlock:
            if not isinstance(item, bytes):
                self._agreed.pop(item, None)  # retry with the next message

    async def _save_training_sample(self, message: bytes) -> None:
        assert self._sample_dir is not None
        try:
            await trio.to_thread.run_sync(
                _write_training_sample, self._sample_dir, next(self._names), message
            )
        except OSError as exc:
            logger.warning("stopped saving messages for dictionary training: %s", exc.strerror)
            self._sample_dir = None

    def statistics(self) -> dict[str, Any]:
        """Return the loaded dictionaries, the one used with each peer, and load errors."""
        return {
            "dictionaries": [one.id for one in self.codec.dictionaries],
            "peers": {session.node_id: id for session, id in self._agreed.items()},
            "why": "; ".join(str(fault) for fault in self.codec.faults),
        }


def _write_training_sample(directory: Path, number: int, message: bytes) -> None:
    make_directory(directory)
    path = directory / f"{number:04}.msg"
    path.unlink(missing_ok=True)  # recreate the file so that mode 0600 applies
    with open(path, "xb", opener=_open_owner_only_file) as file:
        file.write(message)


def _open_owner_only_file(name: str, flags: int) -> int:
    return os.open(name, flags | os.O_CLOEXEC, 0o600)
