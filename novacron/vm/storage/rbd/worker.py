"""The process that calls librbd for a node: ``python3 -I worker.py CONFIG USER POOL``.

A call to an unreachable Ceph cannot be cancelled, and a failed assertion in librbd aborts its
process, so the node makes no such call itself. Ceph's bindings exist only for the system's Python:
this file imports nothing of NovaCron. Standard input delivers sockets, each served by a thread.
"""

from __future__ import annotations

import contextlib
import datetime
import errno
import json
import os
import re
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

INDEX_OBJECT = "novacron.index"
CONNECT_SECONDS = 8
EXIT_SECONDS = 2
PAGE_KEYS = 1000
PROGRESS = {"progress": True}
"""The frame that extends a call's timeout."""
PROGRESS_INTERVAL_SECONDS = 10.0
WALK_BYTES = 4 << 30  # a thousand objects, each of which costs a request to an OSD
DATA_POOL_OPTION = "rbd_default_data_pool"
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%S.%f%z"
_LENGTHS = struct.Struct(">II")


def send_frame(wire: socket.socket, header: Any, data: bytes = b"") -> None:
    text = json.dumps(header).encode()
    wire.sendall(_LENGTHS.pack(len(text), len(data)) + text + data)


def receive_frame(wire: socket.socket) -> tuple[Any, bytes]:
    def receive(count: int) -> bytes:
        found = b""
        while len(found) < count:
            if not (part := wire.recv(count - len(found), socket.MSG_WAITALL)):
                raise ConnectionResetError(errno.ECONNRESET, "connection closed")
            found += part
        return found

    header_bytes, data_bytes = _LENGTHS.unpack(receive(_LENGTHS.size))
    return json.loads(receive(header_bytes)), receive(data_bytes)


class Cluster:
    def __init__(self, config: str, user: str, pool: str) -> None:
        import rados
        import rbd

        self.rados, self.rbd, self.pool = rados, rbd, pool
        options = {
            "client_mount_timeout": str(CONNECT_SECONDS),
            "rbd_cache_writethrough_until_flush": "false",
        }
        self.client = rados.Rados(rados_id=user, conffile=config, conf=options)
        self.client.connect()
        self.io = self.client.open_ioctx(pool)
        # In a full pool writes then fail instead of waiting, and deleting works.
        self.io.set_osdmap_full_try()
        self.data_pool = self.client.conf_get(DATA_POOL_OPTION)

    def command(self, prefix: str, **arguments: Any) -> Any:
        request = json.dumps({"prefix": prefix, "format": "json", **arguments})
        code, output, text = self.client.mon_command(request, b"")
        if code:
            raise OSError(-code, f"ceph {prefix}: {text}")
        # `osd blocklist ls` appends a second document, with the blocklisted ranges.
        return json.JSONDecoder().raw_decode(output.decode().strip() or "null")[0]


class Session:
    """The calls of one socket. Images stay open between reads and between writes."""

    def __init__(self, cluster: Cluster, wire: socket.socket) -> None:
        self._wire = wire
        self._reported_at = time.monotonic()
        self._cluster, self._rbd, self._io = cluster, cluster.rbd, cluster.io
        self._images: dict[tuple[str, str | None], Any] = {}

    def _open(self, image: str, snapshot: str | None = None) -> Any:
        """Open an image for writing, or a *snapshot* (empty: the head) without lock or watch."""
        if (image, snapshot) not in self._images:
            self._images[image, snapshot] = self._rbd.Image(
                self._io, image, snapshot or None, read_only=snapshot is not None
            )
        return self._images[image, snapshot]

    def _report_progress(self) -> None:
        """Raises ConnectionError if the node has given the call up."""
        if time.monotonic() - self._reported_at >= PROGRESS_INTERVAL_SECONDS:
            self._reported_at = time.monotonic()
            send_frame(self._wire, PROGRESS)

    def _walk(
        self, opened: Any, since: str, with_parent: bool, visit: Callable[[int, int, bool], None]
    ) -> None:
        """Visit the objects written after the snapshot *since*, and report progress."""

        def visit_and_report(offset: int, length: int, exists: bool) -> None:
            visit(offset, length, exists)
            self._report_progress()

        size_bytes = opened.size()
        has_map = opened.features() & self._rbd.RBD_FEATURE_FAST_DIFF and not (
            opened.flags() & self._rbd.RBD_FLAG_FAST_DIFF_INVALID
        )
        # Every call loads the whole object map. Without a map, holes take long and are not visited.
        step_bytes = max(size_bytes, 1) if has_map else WALK_BYTES
        for offset in range(0, size_bytes, step_bytes):
            opened.diff_iterate(
                offset,
                min(step_bytes, size_bytes - offset),
                since or None,
                visit_and_report,
                include_parent=with_parent,
                whole_object=True,
            )
            self._report_progress()

    def close(self) -> None:
        while self._images:
            self._images.popitem()[1].close()

    def identity(self) -> str:
        return f"{self._cluster.client.get_fsid()}/{self._io.get_pool_id()}"

    def data_pool(self) -> str:
        """Return the pool that librbd gives the data of new images, as erasure coding requires.

        Besides ``ceph.conf``, the monitors and ``rbd config pool`` can set it at any time.
        """
        options = {one["name"]: one["value"] for one in self._rbd.RBD().config_list(self._io)}
        self._cluster.data_pool = options[DATA_POOL_OPTION]
        name = str(self._cluster.data_pool or self._cluster.pool)
        if not self._cluster.client.pool_exists(name):
            raise OSError(errno.ENXIO, f"no data pool {name}")
        return name

    def space(self) -> list[int]:
        """Return the stored and the free bytes, which allow for replication and the quota."""
        pools = self._cluster.command("df", detail="detail")["pools"]
        stats = {pool["name"]: pool["stats"] for pool in pools}

        def space_of(name: str) -> list[int]:
            if name not in stats:
                text = f"`ceph df` does not list the pool {name}; is a ceph-mgr running?"
                raise OSError(errno.ENODATA, text)
            stored, quota = stats[name]["stored"], stats[name].get("quota_bytes") or sys.maxsize
            return [stored, max(0, min(stats[name]["max_avail"], quota - stored))]

        stored, free = space_of(self.data_pool())
        # Headers are small, so their pool limits nothing until it has no room at all.
        return [stored, free if space_of(self._cluster.pool)[1] else 0]

    def full_pool(self) -> str:
        """Return the name of the pool or of its data pool if Ceph refuses writes to it."""
        names = self._cluster.pool, self.data_pool()
        for pool in self._cluster.command("osd pool ls", detail="detail"):
            if pool["pool_name"] in names and "full" in pool["flags_names"].split(","):
                return str(pool["pool_name"])
        return ""

    def keys(self, prefix: str) -> dict[str, str]:
        found: dict[str, str] = {}
        while True:
            with self._cluster.rados.ReadOpCtx() as read:
                values, _ = self._io.get_omap_vals(read, max(found, default=""), prefix, PAGE_KEYS)
                self._io.operate_read_op(read, INDEX_OBJECT)
                page = {key: value.decode() for key, value in values}
            if not page:
                return found
            found.update(page)

    def update(self, changes: dict[str, str | None], required: Sequence[str] = ()) -> None:
        """Set and remove keys of the index, all or none; none unless the *required* keys exist."""
        values = {key: value.encode() for key, value in changes.items() if value is not None}
        with self._cluster.rados.WriteOpCtx() as write:
            for key in required:
                write.omap_cmp(key, "", self._cluster.rados.LIBRADOS_CMPXATTR_OP_GT)
            if values:
                self._io.set_omap(write, tuple(values), tuple(values.values()))
            if removed := changes.keys() - values.keys():
                self._io.remove_omap_keys(write, tuple(removed))
            self._io.operate_write_op(write, INDEX_OBJECT)

    def _features(self) -> int:
        names = ("LAYERING", "EXCLUSIVE_LOCK", "OBJECT_MAP", "FAST_DIFF", "DEEP_FLATTEN")
        return sum(getattr(self._rbd, f"RBD_FEATURE_{name}") for name in names)

    def create(self, image: str, size_bytes: int) -> None:
        self._rbd.RBD().create(
            self._io, image, size_bytes, old_format=False, features=self._features()
        )

    def clone(self, parent: str, snapshot: str, image: str) -> None:
        self._rbd.RBD().clone(self._io, parent, snapshot, self._io, image, self._features())

    def flatten(self, image: str) -> None:
        def report(done: int, total: int) -> int:
            with contextlib.suppress(OSError):  # This is a thread of librbd.
                self._report_progress()
            return 0

        with contextlib.suppress(self._rbd.ImageNotFound):  # It has no parent any more.
            self._open(image).parent_id()
            self._open(image).flatten(on_progress=report)

    def remove(self, image: str) -> None:
        with contextlib.suppress(self._rbd.ImageNotFound):
            for snapshot in list(self._open(image).list_snaps()):
                self.remove_snapshot(image, snapshot["name"])
        self.close()
        with contextlib.suppress(self._rbd.ImageNotFound):
            self._rbd.RBD().remove(self._io, image)

    def snapshot(self, image: str, snapshot: str) -> None:
        self._open(image).create_snap(snapshot)

    def snapshots(self, image: str) -> list[str]:
        return [one["name"] for one in self._open(image, "").list_snaps()]

    def ancestors(self, image: str, snapshot: str) -> list[str]:
        """Return the ids of the images that a clone reads through, also of those in Ceph's trash."""
        found: list[str] = []
        # The last one has no parent.
        with contextlib.suppress(self._rbd.ImageNotFound), contextlib.ExitStack() as stack:
            child = self._open(image, snapshot)
            while True:
                found.append(child.parent_id())
                parent = self._rbd.Image(self._io, image_id=found[-1], read_only=True)
                stack.enter_context(parent)
                # An emptied head has no parent, though its snapshots still have one.
                name = child.get_parent_image_spec()["snap_name"]
                for one in list(parent.list_snaps()):
                    if one["name"] == name:
                        parent.set_snap_by_id(one["id"])
                child = parent
        return found

    def descendants(self, image: str) -> list[str]:
        """Return the images outside Ceph's trash that read through this one."""
        listed = self._open(image, "").list_descendants()
        return [one["image"] for one in listed if not one["trash"]]

    def remove_snapshot(self, image: str, snapshot: str) -> None:
        with contextlib.suppress(self._rbd.ImageNotFound):
            self._open(image).remove_snap(snapshot)

    def size(self, image: str, snapshot: str) -> int:
        return int(self._open(image, snapshot).size())

    def resize(self, image: str, size_bytes: int) -> None:
        self._open(image).flush()
        self._open(image).resize(size_bytes)

    def used(self, image: str, snapshot: str, since: str, with_parent: bool = False) -> int:
        """Return the bytes of the objects written after the snapshot *since*, as ``rbd du`` does."""
        total = 0

        def count(offset: int, length: int, exists: bool) -> None:
            nonlocal total
            total += length * bool(exists)

        self._walk(self._open(image, snapshot), since, with_parent, count)
        return total

    def regions(self, image: str, snapshot: str, region_bytes: int) -> list[int]:
        """Return the regions in which the image or its parent has objects, by the object maps."""
        found: set[int] = set()

        def note(offset: int, length: int, exists: bool) -> None:
            found.update(range(offset // region_bytes, -(-(offset + length) // region_bytes)))

        self._walk(self._open(image, snapshot), "", True, note)
        return sorted(found)

    def diff(self, image: str, snapshot: str, since: str, offset: int, length: int) -> list[Any]:
        found: list[Any] = []
        self._open(image, snapshot).diff_iterate(
            offset, length, since or None, lambda *extent: found.append(extent)
        )
        return found

    def read(self, image: str, snapshot: str, offset: int, length: int) -> bytes:
        opened = self._open(image, snapshot)
        length = min(length, opened.size() - offset)
        return bytes(opened.read(offset, length)) if length > 0 else b""

    def write(self, image: str, offset: int, data: bytes) -> None:
        if (opened := self._open(image)).size() < offset + len(data):
            opened.resize(2 * (offset + len(data)))
        opened.write(data, offset)

    def watchers(self, images: list[str]) -> list[str]:
        """Return the addresses of the other clients that have one of these images open."""
        own = self._cluster.client.get_instance_id()
        return [
            one["addr"]
            for image in images
            for one in self._open(image, "").watchers_list()
            if one["id"] != own
        ]

    def blocklist(self, addresses: list[str], seconds: float) -> None:
        for address in addresses:
            self._cluster.command("osd blocklist", blocklistop="add", addr=address, expire=seconds)
        self._cluster.client.wait_for_latest_osdmap()

    def blocklisted(self, addresses: list[str]) -> dict[str, float]:
        """Return when the entries of those of *addresses* that have one expire, as Unix times."""
        listed = self._cluster.command("osd blocklist ls")
        until = {_without_type(one["addr"]): one["until"] for one in listed}
        return {
            one: datetime.datetime.strptime(until[_without_type(one)], _TIME_FORMAT).timestamp()
            for one in addresses
            if _without_type(one) in until
        }


def _without_type(address: str) -> str:
    """Ceph prints one address with or without its protocol, and blocklists it for all of them."""
    return re.sub(r"^(v1|v2|any):", "", address)


def serve(wire: socket.socket, cluster: Cluster | Exception) -> None:
    session = None if isinstance(cluster, Exception) else Session(cluster, wire)
    with wire, contextlib.suppress(ConnectionError):
        while True:
            (method, *arguments), data = receive_frame(wire)
            try:
                if isinstance(cluster, Exception):
                    raise cluster
                assert session is not None
                result = getattr(session, method)(*arguments, *([data] if data else []))
                if method not in ("read", "write", "diff"):
                    session.close()
            except Exception as exc:
                number = errno.ENOPKG if isinstance(exc, ImportError) else getattr(exc, "errno", 0)
                reply = {"error": str(exc), "errno": number, "connected": bool(session)}
                send_frame(wire, reply | {"data_pool": getattr(cluster, "data_pool", "")})
            else:
                is_data = isinstance(result, bytes)
                send_frame(
                    wire, {"result": None if is_data else result}, result if is_data else b""
                )
    if session is not None:
        session.close()


def main() -> None:
    cluster: Cluster | Exception
    try:
        cluster = Cluster(*sys.argv[1:])
    except Exception as exc:
        cluster = exc
    control = socket.socket(fileno=0)
    while descriptors := socket.recv_fds(control, 1, 1)[1]:
        wire = socket.socket(fileno=descriptors[0])
        threading.Thread(target=serve, args=(wire, cluster), daemon=True, name="session").start()
    # An image that is not closed stays locked for 30 seconds.
    deadline = time.monotonic() + EXIT_SECONDS
    for thread in threading.enumerate():
        if thread.name == "session":
            thread.join(max(0, deadline - time.monotonic()))
    os._exit(0)


if __name__ == "__main__":
    main()
