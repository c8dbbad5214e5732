"""The node's RDMA device: opens it, notices its removal, and connects channels for links."""

from __future__ import annotations

import logging
import socket
from functools import partial
from typing import Final

import trio

from novacron._native import rdma as native
from novacron._native.rdma import OpenRdmaDevice, Peer, RdmaChannel
from novacron.dwcp.amst.links.native import NativeLink
from novacron.dwcp.amst.links.negotiation import RdmaOffer, RdmaRequest
from novacron.dwcp.amst.links.wire import CHECKSUM_BYTES, HEADER_BYTES, TAG_BYTES
from novacron.dwcp.errors import DwcpUnavailableError
from novacron.dwcp.messages import pack, unpack
from novacron.errors import NativeError
from novacron.network.session import PeerSession

logger = logging.getLogger("novacron.dwcp")

SLAB_BYTES: Final = 16 * 1024 * 1024
"""Registered memory per channel direction: fills a fast link, yet is quick to lock."""
MAX_SLOTS: Final = 32
MIN_SLOTS: Final = 4
PAGE_BYTES: Final = 4096
OPEN_TIMEOUT_SECONDS: Final = 5.0
"""A faulty device can block in its driver for a long time."""
REQUEST_TIMEOUT_SECONDS: Final = 15.0
POLL_INTERVAL_SECONDS: Final = 1.0
REOPEN_INTERVAL_SECONDS: Final = 10.0


class RdmaDevice:
    """The node's RDMA device. :meth:`run` never fails; :attr:`why` explains unavailability."""

    def __init__(self, *, enabled: bool, device: str | None) -> None:
        self._enabled = enabled
        self._device_name = device
        self._device: OpenRdmaDevice | None = None
        self._opening = 0
        self._running = trio.CancelScope()
        self.why = "RDMA has not been probed yet" if enabled else "dwcp.amst.rdma is off"

    @property
    def usable(self) -> bool:
        """Whether the RDMA device is open."""
        return self._device is not None

    @property
    def device_name(self) -> str:
        return self._device.name if self._device is not None else ""

    async def run(self) -> None:
        """Open the RDMA device, close it when it is removed, and reopen it when it returns.

        Some drivers block removal until the close. Returns if no device exists, or on
        :meth:`aclose`.
        """
        with self._running:
            await self._open_device_at_startup()
            while (device := self._device) is not None:
                await self._close_device_on_removal(device)
                while not self.usable:
                    await trio.sleep(REOPEN_INTERVAL_SECONDS)
                    await self._reopen_device()

    async def _open_device_at_startup(self) -> None:
        if not self._enabled:
            return
        self.why = f"the RDMA device did not respond within {OPEN_TIMEOUT_SECONDS:g} s"
        with trio.move_on_after(OPEN_TIMEOUT_SECONDS):
            try:
                self._device = await self._open_device()
                self.why = ""
            except NativeError as exc:
                self.why = exc.why or exc.what
        if self._device_name is not None and self._device is None:
            logger.warning(
                "cannot use RDMA device %s, falling back to TCP: %s",
                self._device_name,
                self.why,
                extra={"key": "dwcp.amst.rdma_device"},
            )

    async def _reopen_device(self) -> None:
        with trio.move_on_after(OPEN_TIMEOUT_SECONDS):
            try:
                self._device = await self._open_device()
            except NativeError:
                return
        if self._device is not None:
            self.why = ""
            logger.info("RDMA device %s is available", self._device.name)

    async def _open_device(self) -> OpenRdmaDevice:
        name = self._device_name or ""
        return await trio.to_thread.run_sync(native.open_device, name, abandon_on_cancel=True)

    async def _close_device_on_removal(self, device: OpenRdmaDevice) -> None:
        while not device.lost:  # noqa: ASYNC110  # removal has no notification
            await trio.sleep(POLL_INTERVAL_SECONDS)
        self.why = f"device {device.name} was removed or failed"
        await self._close()

    async def _close(self) -> None:
        """Close the RDMA device after pending channels; the engine's channels may outlive it."""
        device, self._device = self._device, None
        if device is None:
            return
        with trio.CancelScope(shield=True):
            while self._opening or device.channels:  # noqa: ASYNC110 - threads and others' channels
                await trio.sleep(0.05)
            await trio.to_thread.run_sync(device.close)

    async def open_channel(
        self, chunk_bytes: int, address: str = "", *, only_there: bool = False
    ) -> RdmaChannel:
        """Open an RDMA channel sized for chunks of *chunk_bytes*; the caller must close it.

        It is on the RoCE port that has the local IP *address*, or else on the node's default device.
        *only_there* rules out a default that would send on another Ethernet network.

        Raises:
          DwcpUnavailableError: no RDMA device is available.
          NativeError: the locked memory limit is too low, or the device refused.
        """
        device = self._device
        if device is None:
            raise DwcpUnavailableError("RDMA is unavailable", why=self.why)
        frame = HEADER_BYTES + chunk_bytes + CHECKSUM_BYTES + TAG_BYTES
        slot_bytes = -(-frame // PAGE_BYTES) * PAGE_BYTES
        slots = min(MAX_SLOTS, max(MIN_SLOTS, SLAB_BYTES // slot_bytes))
        self._opening += 1
        try:
            if address:
                at_address = partial(self._open_channel_at, address, slots, slot_bytes)
                if (channel := await trio.to_thread.run_sync(at_address)) is not None:
                    return channel
            if only_there and not (self._device_name or device.is_infiniband):
                why = f"no RDMA device has the link's address {address}".strip()
                raise DwcpUnavailableError("RDMA is unavailable", why=why)
            return await trio.to_thread.run_sync(device.open_channel, slots, slot_bytes)
        finally:
            self._opening -= 1

    def _open_channel_at(self, address: str, slots: int, slot_bytes: int) -> RdmaChannel | None:
        """Open a channel on the port that has *address*, if one does. Blocks."""
        # Anew for each channel: a GID's index changes when its address is added again.
        try:
            device = native.open_device(self._device_name or "", gid=gid_of(address))
        except NativeError:
            return None
        try:
            channel = device.open_channel(slots, slot_bytes)
            device.unregister_channel(channel)  # It keeps the C device until it is closed.
            return channel
        finally:
            device.close()

    async def dial(
        self, session: PeerSession, link: NativeLink, stream_id: int, channel: RdmaChannel
    ) -> None:
        """Connect *channel* to the peer and hand it to *link*, or close it and raise NovaCronError."""
        try:
            request = RdmaRequest(
                link=link.link_id, stream=stream_id, offer=build_rdma_offer(channel)
            )
            body = await session.request("amst.rdma", pack(request), within=REQUEST_TIMEOUT_SECONDS)
            await connect(channel, unpack(RdmaOffer, body))
        except BaseException:
            channel.close()
            raise
        link.add_rdma(channel, stream_id)

    async def aclose(self) -> None:
        """Stop watching the RDMA device and close it. Idempotent."""
        self._running.cancel()
        await self._close()


def gid_of(address: str) -> bytes:
    """Return the GID that RoCE derives from an IP address."""
    plain = address.partition("%")[0]
    return socket.inet_pton(socket.AF_INET6, plain if ":" in plain else f"::ffff:{plain}")


def address_of(gid: bytes) -> str:
    """Return the IP address that *gid* stands for; "" for a link-local one, as on InfiniBand."""
    text = socket.inet_ntop(socket.AF_INET6, gid)
    if gid[:12] == bytes(10) + b"\xff\xff":
        return socket.inet_ntop(socket.AF_INET, gid[12:])
    return "" if text.startswith(("fe", "::")) else text


async def connect(channel: RdmaChannel, offer: RdmaOffer) -> None:
    """Connect an RDMA channel to the peer's queue pair; raise NativeError on failure."""
    await trio.to_thread.run_sync(channel.connect, Peer(**offer._asdict()))


def build_rdma_offer(channel: RdmaChannel) -> RdmaOffer:
    return RdmaOffer(**channel.local()._asdict())
