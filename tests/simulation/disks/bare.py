"""A storage without nodes, for the tests of this package."""

from __future__ import annotations

import contextlib
import json
import os
import random

import trio

from tests.simulation.disks import layers
from tests.simulation.disks.storage import Storage

HOSTS = ("n1", "n2")


@contextlib.asynccontextmanager
async def bare_storage(root, **pools):
    """The caller's file calls are those of the host ``storage.caller``."""

    def spawn(host, name, function):
        nursery.start_soon(function)

    async with trio.open_nursery() as nursery:
        storage = Storage(root, random.Random(1), lambda: storage.caller, spawn, pools)
        storage.caller, storage.nursery = HOSTS[0], nursery
        for host in HOSTS:
            storage.add_host(host, root / host)
        try:
            with storage.installed():
                yield storage
        finally:
            nursery.cancel_scope.cancel()
            for host in HOSTS:
                storage.power_off(host)
                storage.power_on(host)
            storage.heal()


def create_disk(path, backing=""):
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
    layers.store(descriptor, "qcow2", layers.Layer(1 << 20, backing, backing and "qcow2"))
    os.close(descriptor)
    return path


async def start_qemu(storage, host, path, *more, vm_id="0a", locking="on"):
    file = {"driver": "file", "filename": str(path), "locking": locking}
    node = {"driver": "qcow2", "node-name": "disk-root", "file": file}
    device = {"driver": "virtio-blk-pci", "id": "device-root", "drive": "disk-root"}
    argv = ["qemu", "-name", "db", "-uuid", vm_id, "-blockdev", json.dumps(node)]
    return await storage.open_qemu(host, [*argv, "-device", json.dumps(device), *more], path.parent)
