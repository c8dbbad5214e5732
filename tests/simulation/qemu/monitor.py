"""The fake QEMU's QMP socket. Like the real one, it serves one client and one command at a time."""

from __future__ import annotations

import contextlib
import json
from collections import deque

import trio

from tests.simulation.disks.layers import BlockError
from tests.simulation.qemu.probes import VERSION
from tests.simulation.scheduler import current_process
from tests.simulation.streams import MemoryStream

RESPONSE_SECONDS = (0.0001, 0.002)


class CommandError(Exception):
    def __init__(self, text, kind="GenericError"):
        super().__init__(text)
        self.kind = kind


class UnixStream(MemoryStream):
    """Passes descriptors, and closes with the process that has it."""

    def __init__(self):
        super().__init__()
        self.socket = self
        self.passed = deque()
        self._owner = None

    @classmethod
    def pair(cls):
        one, other = cls(), cls()
        one.other, other.other = other, one
        return one, other

    def give_to(self, process):
        if self._owner is not None:
            self._owner.forget_on_exit(self.close)
        self._owner = process
        process.on_exit(self.close)
        return self

    def close(self):
        super().close()
        self._owner.forget_on_exit(self.close)

    def write(self, message):
        """Send a line of JSON, unless the other end has gone."""
        self.other._receive(json.dumps(message).encode() + b"\n")

    async def messages(self):
        rest = b""
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await self.receive_some():
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    yield json.loads(line)

    async def sendmsg(self, buffers, ancillary):
        data = b"".join(buffers)
        await self.send_all(data)
        self.other.passed += [number for _, _, numbers in ancillary for number in numbers]
        return len(data)


class Monitor:
    def __init__(self, qemu):
        self.qemu = qemu
        self._backlog = deque()
        self._idle = trio.lowlevel.ParkingLot()
        self.client = None
        """The stream of the client that has negotiated its capabilities."""

    def connect(self):
        """Runs in the client, and succeeds even while QEMU is frozen or serves another."""
        near, far = UnixStream.pair()
        self._backlog.append(far.give_to(self.qemu.process))
        self._idle.unpark_all()
        return near.give_to(current_process())

    def emit(self, event, data=None):
        if self.client is not None:
            seconds, microseconds = divmod(int(self.qemu.host.clock.wall() * 1e6), 10**6)
            timestamp = {"seconds": seconds, "microseconds": microseconds}
            self.client.write({"event": event, "data": data or {}, "timestamp": timestamp})

    async def serve(self):
        while True:
            while not self._backlog:
                await self._idle.park()
            stream = self._backlog.popleft()
            async with self.qemu.main_thread:
                stream.write({"QMP": {"version": {"qemu": VERSION}, "capabilities": []}})
            async for message in stream.messages():
                await self.qemu.scheduler.sleep(self.qemu.random.uniform(*RESPONSE_SECONDS))
                response = await self._respond(stream, message)
                stream.write(response | ({"id": message["id"]} if "id" in message else {}))
            self.client = None
            stream.close()

    async def _respond(self, stream, message):
        if message["execute"] == "qmp_capabilities":
            self.client = stream
            return {"return": {}}
        try:
            result = await self.qemu.execute(message["execute"], message.get("arguments", {}))
        except CommandError as exc:
            return {"error": {"class": exc.kind, "desc": str(exc)}}
        except BlockError as exc:
            return {"error": {"class": "GenericError", "desc": str(exc)}}
        return {"return": {} if result is None else result}
