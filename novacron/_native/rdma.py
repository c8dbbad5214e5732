"""Channels of bounded messages over RDMA; what :mod:`novacron._native.verbs` lists is opened here.

A node makes a channel, exchanges the two sides' figures over its control session, connects, and hands
the channel to the engine, which moves the bytes.
"""

from __future__ import annotations

from novacron._native.ffi import (
    Native,
    NativeInvalidError,
    Pointer,
    native,
    record_of,
)
from novacron.record import Record

GID_BYTES = 16


class Peer(Record):
    """What one side of a channel has to know of the other; no secret, but only for the peer."""

    gid: bytes
    qpn: int
    psn: int
    rkey: int
    slots: int
    slot_bytes: int
    mtu: int
    """In bytes."""
    address: int
    lid: int


class Device:
    """An open RDMA device and port."""

    def __init__(self, loaded: Native, pointer: Pointer) -> None:
        self._native = loaded
        self._pointer = pointer
        self._channels: set[Channel] = set()

    @property
    def name(self) -> str:
        self._check_open()
        return self._native.text(self._native.lib.nc_rdma_device_name(self._pointer))

    @property
    def lost(self) -> bool:
        """It was removed or failed: no channel can be opened on it any more. Close it as soon as its
        channels are closed; some drivers block its removal until then."""
        self._check_open()
        return bool(self._native.lib.nc_rdma_lost(self._pointer))

    def open_channel(self, slots: int, slot_bytes: int) -> Channel:
        """Register *slots* (2 to 1024) slots of *slot_bytes* (a multiple of 4096) for each direction.
        The caller closes the channel. Blocks while the pages are pinned: call it in a worker thread.

        Raises:
          NativeDeniedError: so much memory may not be locked; the message names the limit.
          NativeInvalidError: no channel can be like that.
          NativeUnavailableError: the device is lost.
          NativeError: the device refused, or the device was closed.
        """
        self._check_open()
        handle = self._native.ffi.new("struct nc_rdma_channel **")
        self._native.call(
            f"cannot open an RDMA channel on {self.name}",
            self._native.lib.nc_rdma_channel_open,
            self._pointer,
            slots,
            slot_bytes,
            handle,
        )
        channel = Channel(self._native, self, handle[0])
        self._channels.add(channel)
        return channel

    @property
    def channels(self) -> int:
        """How many are open and not handed on."""
        return len(self._channels)

    def close(self) -> None:
        """Closes the channels that are left first. The C device goes with the last of those that were
        handed on. Harmless when repeated."""
        for channel in tuple(self._channels):
            channel.close()
        pointer, self._pointer = self._pointer, None
        if pointer is not None:
            self._native.lib.nc_rdma_close(pointer)

    def forget(self, channel: Channel) -> None:
        self._channels.discard(channel)

    def _check_open(self) -> None:
        if self._pointer is None:
            raise NativeInvalidError("the RDMA device is closed")


class Channel:
    """A queue pair with its slabs. Used by one thread at a time."""

    def __init__(self, loaded: Native, device: Device, pointer: Pointer) -> None:
        self._native = loaded
        self.device = device
        self._open_pointer = pointer

    @property
    def _pointer(self) -> Pointer:
        if self._open_pointer is None:
            raise NativeInvalidError("the RDMA channel is closed, or was handed on")
        return self._open_pointer

    def local(self) -> Peer:
        """Our figures, for the other side."""
        peer = self._native.ffi.new("struct nc_rdma_peer *")
        self._native.lib.nc_rdma_channel_local(self._pointer, peer)
        return record_of(Peer, peer, gid=bytes(peer.gid))

    def connect(self, peer: Peer) -> None:
        """Bring the queue pair up, once. Nobody may send before both sides have connected. Blocks for
        as long as the kernel looks for the peer's address: call it in a worker thread.

        Raises:
          NativeInvalidError: the peer's figures make no sense, or the channel was connected before.
          NativeError: the device or the kernel refused.
        """
        if len(peer.gid) != GID_BYTES:
            raise NativeInvalidError(f"a GID has {GID_BYTES} bytes, not {len(peer.gid)}")
        try:
            raw = self._native.ffi.new("struct nc_rdma_peer *", peer._asdict())
        except OverflowError as exc:
            raise NativeInvalidError("the peer's figures make no sense", why=str(exc)) from exc
        self._native.call(
            "cannot connect an RDMA channel",
            self._native.lib.nc_rdma_channel_connect,
            self._pointer,
            raw,
        )

    def detach(self) -> Pointer:
        """Give up the C channel; the caller closes it."""
        pointer = self._pointer
        self._open_pointer = None
        self.device.forget(self)
        return pointer

    def close(self) -> None:
        """Harmless when repeated, and after :meth:`detach`."""
        pointer, self._open_pointer = self._open_pointer, None
        if pointer is not None:
            self.device.forget(self)
            self._native.lib.nc_rdma_channel_close(pointer)


def open_device(
    name: str = "", *, port: int = 0, gid_index: int = -1, library: str | None = None
) -> Device:
    """Open an RDMA device; the caller closes it. Blocks for as long as the drivers do, which is seconds
    on a device in trouble: call it in a worker thread.

    Args:
      name: As :func:`novacron._native.verbs.devices` lists it; "": the first with an active port.
      port: 0: the first active one.
      gid_index: -1: the address that routers know best.
      library: File or soname to load instead of ``libibverbs.so.1``.

    Raises:
      NativeUnavailableError: no compiled module, no libibverbs, no RDMA in the kernel, no device with an
        active port and an address, or a kernel on which ``fork()`` would damage what a device writes.
      NativeDeniedError: this process may not open it.
      NativeNotFoundError: there is no such device, port or GID.
    """
    if "\0" in name:
        raise NativeInvalidError(f"{name!r} is not the name of an RDMA device")
    loaded = native()
    handle = loaded.ffi.new("struct nc_rdma **")
    soname = loaded.ffi.NULL if library is None else loaded.ffi.new("char[]", library.encode())
    wanted = loaded.ffi.new("char[]", name.encode())
    options = loaded.ffi.new(
        "struct nc_rdma_options *",
        {"library": soname, "device": wanted, "port": port, "gid_index": gid_index},
    )
    loaded.call(
        f"cannot use RDMA device {name}" if name else "cannot use RDMA",
        loaded.lib.nc_rdma_open,
        options,
        handle,
    )
    return Device(loaded, handle[0])
