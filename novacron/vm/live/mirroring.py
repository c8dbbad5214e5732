"""Mirrors a running VM's disks to the destination QEMU of a migration.

The destination exports its disks over NBD. Guest writes reach both sides, so nothing is left to
copy during the downtime.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path

import trio

from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.unix_sockets import connect
from novacron.vm.errors import VmError
from novacron.vm.live.overlays import IO_TIMEOUT_SECONDS, POLL_SECONDS
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.storage import block_nodes, nbd

SOCKET = "nbd"  # in the destination VM's run directory
JOB_PREFIX = "mirror-"
CHUNK_BYTES = 1 << 20


class Mirror(Record):
    """A disk to mirror."""

    name: str
    """The name of its NBD export."""
    node: str
    """The block node that the guest writes to."""
    changes_only: bool
    """Whether the destination has the same backing image and needs only the overlay."""


async def export(guest: Guest, nodes: Mapping[str, str], images: Sequence[str] = ()) -> None:
    """Start QEMU's NBD server and export block nodes.

    *nodes* maps export names to writable nodes. *images* are backing nodes, exported read-only as
    ``image/0`` and so on.
    """
    address = {"type": "unix", "data": {"path": SOCKET}}
    await guest.execute("nbd-server-start", {"addr": address, "max-connections": 0})
    for name, node in nodes.items():
        one = {"type": "nbd", "id": f"export-{name}", "node-name": node, "name": name}
        await guest.execute(
            "block-export-add", {**one, "writable": True}, within=IO_TIMEOUT_SECONDS
        )
    for number, node in enumerate(images):
        # No disk can have this name.
        one = {"type": "nbd", "id": f"image-{number}", "node-name": node, "name": f"image/{number}"}
        await guest.execute("block-export-add", one, within=IO_TIMEOUT_SECONDS)


async def flush_exports(guest: Guest, names: Iterable[str]) -> None:
    """Make what was written to these exports durable. Raises VmError."""
    for name in names:
        try:
            async with await connect(guest.directory / SOCKET) as stream:
                await (await nbd.Export.open(stream, name)).flush()
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as exc:
            raise VmError(
                f"cannot flush disk {name} of {guest.name}", why=str(exc) or "QEMU does not respond"
            ) from exc


async def close_exports(guest: Guest) -> None:
    """Stop QEMU's NBD server and wait until its exports are closed."""
    with contextlib.suppress(QmpError):
        await guest.execute("nbd-server-stop", within=IO_TIMEOUT_SECONDS)
    while await guest.execute("query-block-exports"):  # noqa: ASYNC110 - no event for this
        await trio.sleep(POLL_SECONDS / 50)


async def serve(guest: Guest, stream: trio.abc.HalfCloseableStream) -> None:
    """Relay a connection from the source node to the VM's NBD server."""
    async with await connect(guest.directory / SOCKET) as exports:
        await relay(stream, exports)


@contextlib.asynccontextmanager
async def connections(guest: Guest, number: int) -> AsyncIterator[list[int]]:
    """Open *number* connections to the VM's NBD server and yield their file descriptors."""
    async with contextlib.AsyncExitStack() as stack:
        found = []
        for _ in range(number):
            one = await stack.enter_async_context(await connect(guest.directory / SOCKET))
            found.append(one.socket.fileno())
        yield found


@contextlib.asynccontextmanager
async def proxy_socket(
    directory: Path, dial: Callable[[], Awaitable[trio.abc.HalfCloseableStream]]
) -> AsyncIterator[str]:
    """Yield the name of a socket in *directory* that proxies NBD to the destination via *dial*."""
    name = f"mirror-{os.urandom(4).hex()}"
    opened = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        listener = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
        await listener.bind(f"/proc/self/fd/{opened}/{name}")
    finally:
        os.close(opened)
    # Only QEMU's user and this node can enter the directory.
    os.chmod(directory / name, 0o666)
    listener.listen(64)

    async def proxy_to_destination(connection: trio.SocketStream) -> None:
        """Relay one NBD connection from QEMU to the migration's destination node."""
        # QEMU reports the closed connection, which fails the migration with a reason.
        with contextlib.suppress(NovaCronError, trio.BrokenResourceError, trio.ClosedResourceError):
            async with connection, await dial() as far:
                await relay(connection, far)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            trio.serve_listeners, proxy_to_destination, [trio.SocketListener(listener)]
        )
        try:
            yield name
        finally:
            nursery.cancel_scope.cancel()
            (directory / name).unlink(missing_ok=True)


async def start_mirrors(guest: Guest, mirrors: Sequence[Mirror], socket: str) -> None:
    """Start block jobs that copy the disks and then mirror every guest write."""
    for mirror in mirrors:
        await guest.execute(
            "blockdev-add",
            {
                "driver": "nbd",
                "node-name": f"{JOB_PREFIX}{mirror.name}",
                "server": {"type": "unix", "path": socket},
                "export": mirror.name,
                "discard": "unmap",
            },
            within=IO_TIMEOUT_SECONDS,
        )
        await guest.execute(
            "blockdev-mirror",
            {
                "job-id": f"{JOB_PREFIX}{mirror.name}",
                "device": mirror.node,
                "target": f"{JOB_PREFIX}{mirror.name}",
                "sync": "top" if mirror.changes_only else "full",
                "copy-mode": "write-blocking",
                "auto-dismiss": False,
            },
            within=IO_TIMEOUT_SECONDS,
        )


async def wait_ready(
    guest: Guest, mirrors: Sequence[Mirror], progress: Callable[[int, int], None]
) -> None:
    """Wait until all disk mirrors are in sync. Raises VmError if one fails."""
    while mirrors:
        next_event = guest.next_event
        jobs = await _query_disk_mirror_jobs(guest)
        for job in jobs:
            if "error" in job or job["status"] in ("concluded", "aborting"):
                raise VmError(
                    f"cannot mirror a disk of {guest.name}",
                    why=str(job.get("error", "the destination disconnected")),
                )
        progress(
            sum(int(str(job["current-progress"])) for job in jobs),
            sum(int(str(job["total-progress"])) for job in jobs),
        )
        if all(job["status"] == "ready" for job in jobs):
            return
        with trio.move_on_after(POLL_SECONDS):
            await next_event.wait()


async def complete_mirrors(guest: Guest) -> None:
    """End the mirror jobs. The copies are complete if they were in sync and the VM is paused."""
    next_event = guest.next_event
    while jobs := await _query_disk_mirror_jobs(guest):
        for job in jobs:
            id = str(job["id"])
            if job["status"] == "concluded":
                if "error" in job:
                    raise VmError(f"cannot mirror a disk of {guest.name}", why=str(job["error"]))
                await guest.execute("job-dismiss", {"id": id})
            elif job["status"] in ("running", "ready", "paused", "standby"):
                with contextlib.suppress(QmpError):
                    await guest.execute("block-job-cancel", {"device": id})
        with trio.move_on_after(POLL_SECONDS / 10):
            await next_event.wait()
        next_event = guest.next_event
    await _delete_mirror_target_nodes(guest)


async def cancel_mirrors(guest: Guest) -> None:
    """Abort the mirror jobs, whatever their progress. Idempotent."""
    while jobs := await _query_disk_mirror_jobs(guest):
        for job in jobs:
            with contextlib.suppress(QmpError):
                if job["status"] == "concluded":
                    await guest.execute("job-dismiss", {"id": job["id"]})
                else:
                    cancel = {"device": job["id"], "force": True}
                    await guest.execute("block-job-cancel", cancel)
        await trio.sleep(POLL_SECONDS)
    await _delete_mirror_target_nodes(guest)


async def _query_disk_mirror_jobs(guest: Guest) -> list[dict[str, object]]:
    return [job for job in await guest.execute("query-jobs") if job["id"].startswith(JOB_PREFIX)]


async def _delete_mirror_target_nodes(guest: Guest) -> None:
    """Remove from QEMU the block nodes that disk mirror jobs wrote to."""
    for node in await block_nodes.query_block_node_names(guest):
        if node.startswith(JOB_PREFIX):
            await guest.execute("blockdev-del", {"node-name": node}, within=IO_TIMEOUT_SECONDS)


async def relay(one: trio.abc.HalfCloseableStream, other: trio.abc.HalfCloseableStream) -> None:
    """Copy data in both directions until either stream ends."""

    async def copy_one_direction(
        source: trio.abc.HalfCloseableStream, target: trio.abc.HalfCloseableStream
    ) -> None:
        """Copy data from one stream to the other; end the whole relay at EOF."""
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await source.receive_some(CHUNK_BYTES):
                await target.send_all(data)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy_one_direction, one, other)
        nursery.start_soon(copy_one_direction, other, one)
