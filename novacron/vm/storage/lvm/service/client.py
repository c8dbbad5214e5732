"""The node's client for the LVM service."""

from __future__ import annotations

import os
import socket
import struct
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

import trio

from novacron.pacing import stalls
from novacron.system.unix_sockets import connect_socket
from novacron.vm.errors import VmUnavailableError, VmUnresponsiveError
from novacron.vm.privileged.packets import pack, unpack
from novacron.vm.privileged.receiving import RETRY_SECONDS, receive_packet_and_fds
from novacron.vm.storage.lvm.service import messages
from novacron.vm.storage.lvm.service.messages import (
    SOCKET_UNIT,
    UNIT,
    Activity,
    DeviceReport,
    GroupState,
    Listing,
    Status,
    Volume,
)
from novacron.vm.storage.lvm.service.origins import Remap

RESTART_WAIT_SECONDS = 5.0  # for an absent service, which may be starting
REQUESTS_AT_ONCE = 8  # for each group and lane; well below what the service accepts


class _NotDeliveredError(Exception):
    """The request may be sent again."""


class LvmClient:
    """Methods raise VmError. *group* is the UUID of a volume group.

    Those from :meth:`make_group` on change LVM's metadata, and only one host may call them at a
    time. If one fails or is cancelled, it may still take effect until :meth:`activity` says that
    nothing is changing. With *if_sequence* they refuse unless the metadata is still at that number.
    """

    def __init__(self, socket: Path, start: Callable[[], Awaitable[None]] | None = None) -> None:
        """*start* is called while the service is absent, unless a service manager runs it."""
        self.socket = socket
        self._start = start
        self._lanes: dict[tuple[str, str], trio.Semaphore] = defaultdict(
            lambda: trio.Semaphore(REQUESTS_AT_ONCE)
        )
        self._lists: dict[str, tuple[str, Mapping[str, Volume]]] = {}

    async def ping(self) -> Status:
        result = await self.request(messages.Ping())
        return Status(result["version"], tuple(result["missing"]))

    async def activity(self, group: str) -> Activity:
        """Return what still runs or is stuck, also from an earlier service. Needs no array."""
        return Activity._read(await self.request(messages.ReadActivity(group)))

    async def inspect(self, device: str) -> DeviceReport:
        """Return what a device holds. Writes nothing."""
        return DeviceReport._read(await self.request(messages.Inspect(device)))

    async def state(self, group: str) -> GroupState:
        return GroupState._read(await self.request(messages.ReadState(group)))

    async def rescan(self, group: str) -> GroupState:
        """Let this host notice that the group's LUN has grown."""
        return GroupState._read(await self.request(messages.Rescan(group)))

    async def map(
        self, group: str, names: Sequence[str], following: Collection[str] = ()
    ) -> Sequence[Path]:
        """Return the devices of volumes as the metadata has them now. Open them within a minute.

        If the LUN has a new device, only those open volumes move to it that are in *following*.
        """
        result = await self.request(messages.Map(group, [*names]))
        # A service of release 290191266 that is still running leaves no mapping behind.
        if moving := [name for name in result.get("left_behind", ()) if name in following]:
            await self.request(Remap(group, moving))
        return [Path(path) for path in result["paths"]]

    async def unmap(self, group: str, names: Sequence[str] | None = None) -> Sequence[str]:
        """Remove the devices of these volumes, or of all; return the volumes that are still open."""
        result = await self.request(messages.Unmap(group, None if names is None else [*names]))
        return [*result["open"]]

    async def mapped(self, group: str) -> dict[str, bool]:
        """Return for each mapped volume whether it is open on this host."""
        return dict((await self.request(messages.ListMapped(group)))["mapped"])

    async def wipe(self, group: str, name: str, wiper: str, bytes_per_second: int = 0) -> int:
        """Zero the next part of a freed volume; return the bytes that are left.

        With *bytes_per_second*, it then waits until the load on the array has averaged that.
        """
        started = trio.current_time()
        result = await self.request(messages.Wipe(group, name, wiper))
        if bytes_per_second:
            # A service of release 290191266 that is still running reports no load.
            await trio.sleep_until(started + result.get("load_bytes", 0) / bytes_per_second)
        return int(result["left_bytes"])

    async def list(self, group: str) -> Listing:
        """Return the current volumes, as the same mapping while the metadata stays the same."""
        known, volumes = self._lists.get(group, ("", {}))
        result = await self.request(messages.ListVolumes(group, known))
        if result["version"] != known:
            updated = {} if result["whole"] else dict(volumes)
            for name in result["removed"]:
                del updated[name]
            updated.update((fields["name"], Volume._read(fields)) for fields in result["changed"])
            volumes = updated
            self._lists[group] = result["version"], volumes
        return Listing(GroupState._read(result["state"]), volumes)

    async def make_group(self, device: str, labels: Mapping[str, str] | None = None) -> GroupState:
        """Make a group on a blank device, or finish one that was interrupted."""
        return GroupState._read(await self.request(messages.MakeGroup(device, dict(labels or {}))))

    async def label_group(
        self, group: str, labels: Mapping[str, str], *, if_sequence: int | None = None
    ) -> GroupState:
        """Replace the group's labels."""
        request = messages.LabelGroup(group, dict(labels), if_sequence)
        return GroupState._read(await self.request(request))

    async def grow_group(self, group: str, device_bytes: int | None = None) -> GroupState:
        """Let the group use all of its device, or its first *device_bytes*. It never shrinks."""
        return GroupState._read(await self.request(messages.GrowGroup(group, device_bytes)))

    async def remove_group(self, group: str) -> None:
        """Remove a group that has no volumes, and leave its device blank."""
        await self.request(messages.RemoveGroup(group))
        self._lists.pop(group, None)

    async def create(
        self,
        group: str,
        size_bytes: int,
        tags: Mapping[str, str],
        *,
        if_sequence: int | None = None,
    ) -> Volume:
        """Create a volume of whole extents, the first of which holds zeros."""
        request = messages.Create(group, size_bytes, dict(tags), if_sequence)
        return Volume._read(await self.request(request))

    async def grow(
        self, group: str, name: str, size_bytes: int, *, if_sequence: int | None = None
    ) -> Volume:
        """Give a volume at least *size_bytes*, also while it is open on this host."""
        return Volume._read(await self.request(messages.Grow(group, name, size_bytes, if_sequence)))

    async def retag(
        self,
        group: str,
        tags: Mapping[str, Mapping[str, str]] | None = None,
        free: Sequence[str] = (),
        wiper: str = "",
        *,
        if_sequence: int | None = None,
    ) -> None:
        """Replace the tags of some volumes and free others, all or nothing."""
        by_name = {name: dict(new) for name, new in (tags or {}).items()}
        await self.request(messages.Retag(group, by_name, [*free], wiper, if_sequence))

    async def free(
        self, group: str, names: Sequence[str], wiper: str, *, if_sequence: int | None = None
    ) -> None:
        """Give volumes up for good, to be wiped by the host *wiper* alone.

        A freed volume may get another wiper only once the first can no longer write, because its
        late zeros would hit the next volume on those extents.
        """
        await self.retag(group, free=names, wiper=wiper, if_sequence=if_sequence)

    async def remove(self, group: str, names: Sequence[str], wiper: str) -> None:
        """Release the extents of freed volumes that this host has wiped."""
        await self.request(messages.Remove(group, [*names], wiper))

    async def request(self, request: Any) -> dict[str, Any]:
        """Send a request as ``messages`` describes it, and return its result."""
        seconds = getattr(request, "seconds", messages.READ_SECONDS)
        lane = self._lanes[getattr(request, "group", ""), getattr(request, "lane", "read")]
        with stalls.move_on_after(seconds):
            async with lane:
                return await self._send_with_retry(request)
        raise VmUnresponsiveError(
            "the LVM service has not responded",
            why=f"{request.kind} took more than {seconds:g} s; the array may not be responding",
            remedy=f"check the paths with multipath -ll, and read journalctl -u {UNIT}",
        )

    async def _send_with_retry(self, request: Any) -> dict[str, Any]:
        deadline = trio.current_time() + RESTART_WAIT_SECONDS
        while True:
            try:
                return await self._send_once(request)
            except _NotDeliveredError as exc:
                if self._start is not None:
                    await self._start()
                elif trio.current_time() >= deadline:
                    raise self._unreachable_error(str(exc)) from exc
            except (OSError, ValueError) as exc:
                raise self._unreachable_error(str(exc)) from exc
            await trio.sleep(RETRY_SECONDS)

    async def _send_once(self, request: Any) -> dict[str, Any]:
        may_repeat = True
        packet, attached = pack(messages.encode_request(request))
        try:
            with await connect_socket(self.socket, socket.SOCK_SEQPACKET) as connection:
                await _receive(connection)
                may_repeat = getattr(request, "repeatable", False)
                control = [
                    (socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", descriptor))
                    for descriptor in attached
                ]
                await connection.sendmsg([packet], control)
                return await _receive(connection)
        except (FileNotFoundError, ConnectionError, BlockingIOError) as exc:
            if may_repeat:
                raise _NotDeliveredError(exc.strerror or str(exc)) from exc
            raise VmUnavailableError(
                "the LVM service ended during a change",
                why="the change was made either completely or not at all",
                remedy=f"try again; if it recurs, read journalctl -u {UNIT}",
            ) from exc
        finally:
            for descriptor in attached:
                os.close(descriptor)

    def _unreachable_error(self, cause: str) -> VmUnavailableError:
        return VmUnavailableError(
            "cannot reach the LVM service",
            why=f"{self.socket}: {cause}",
            remedy=f"read its log in {self.socket.parent}"
            if self._start is not None
            else f"systemctl restart {SOCKET_UNIT}; if the unit is missing, install it and {UNIT} "
            "from configs/systemd and run systemctl daemon-reload first",
            key="vm.lvm_service",
        )


async def _receive(connection: trio.socket.SocketType) -> dict[str, Any]:
    packet, descriptors = await receive_packet_and_fds(connection)
    try:
        if not packet:
            raise ConnectionResetError("it closed the connection")
        return messages.decode_response(unpack(packet, descriptors))
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
