"""A queue of whole buffers between C code and a link; see ``native/include/nc_handover.h``."""

from __future__ import annotations

from typing import Final

from novacron._native.ffi import Bytes, native

MAX_BUFFER_BYTES: Final = 1 << 20


class Handover:
    """Owns a ``struct nc_handover``; keep it referenced while C code uses :attr:`pointer`."""

    def __init__(self, buffer_bytes: int, depth_bytes: int) -> None:
        self._c = c = native()
        self.buffer_bytes = buffer_bytes
        """The size of the largest buffer."""
        what = "cannot create a buffer queue"
        opened = c.result(
            "struct nc_handover *", what, c.lib.nc_handover_open, buffer_bytes, depth_bytes
        )
        self.pointer = c.ffi.gc(opened, c.lib.nc_handover_close)

    def put(self, data: Bytes) -> None:
        """Queue a copy of *data*; blocks while the queue is full. Raises NativeClosedError."""
        c, what = self._c, "cannot queue a buffer"
        buffer = c.ffi.new("struct nc_buffer *")
        c.call(what, c.lib.nc_handover_acquire, self.pointer, len(data), buffer)
        c.ffi.memmove(buffer.data, data, len(data))
        c.call(what, c.lib.nc_handover_submit, self.pointer, buffer, len(data))

    def get(self) -> bytes:
        """Return a copy of the next buffer, or b"" at EOF; blocks. Raises NativeClosedError."""
        c = self._c
        buffer = c.ffi.new("struct nc_buffer *")
        c.call("cannot take a buffer", c.lib.nc_handover_take, self.pointer, -1, buffer)
        data = bytes(c.ffi.buffer(buffer.data, buffer.size)) if buffer.size else b""
        c.lib.nc_handover_release(buffer)
        return data

    def finish(self) -> None:
        """Mark the end: the consumer sees EOF after the last buffer."""
        self._c.lib.nc_handover_finish(self.pointer)

    def abandon(self) -> None:
        """Abort, unless the end was marked."""
        self._c.lib.nc_handover_abandon(self.pointer)

    def abort(self) -> None:
        """Discard what is queued, and fail all waiting and later calls."""
        self._c.lib.nc_handover_abort(self.pointer)
