"""Connects the storage to a simulated world: its hosts' power, processes and streams."""

from __future__ import annotations

from functools import partial

from novacron.data_directory import DataDirectory
from novacron.environment.identity import encode_identity
from novacron.orchestration.availability.replication import service as replication
from novacron.vm.live import memory_file
from novacron.vm.storage import killed_writers
from novacron.vm.storage.directory import image_locks
from novacron.vm.storage.images import extents, file_streams
from tests.simulation.disks import saved_memory
from tests.simulation.disks.storage import Storage
from tests.simulation.scheduler import current_host, current_process

POOLS = {"nfs": "locks", "ceph": "fenced"}
"""Unless ``prepare`` has set ``world.shared_pools``."""


def equip_world(world):
    def spawn(host, name, function):
        world.host(host).spawn(name, function)

    storage = world.storage = Storage(
        world.root / "pools",
        world.random("disks"),
        lambda: (host := current_host()) and host.name,
        spawn,
        getattr(world, "shared_pools", POOLS),
    )
    world.patches.enter_context(storage.installed())
    world.vm_settings |= storage.vm_settings()
    storage.ledger.on_event = partial(world.trace.record, "disks")
    storage.ledger.on_violation = partial(world.trace.record, "violation")
    replication.send_round = _noting_rounds(storage.ledger, replication.send_round)
    file_streams.send = _send_file
    memory_file.copying = partial(saved_memory.copying, storage)
    killed_writers.vm_ids, image_locks._overdue = _SetOfProcess(), _SetOfProcess()


def equip_host(host):
    storage = host.world.storage
    # Its id marks a node's unfinished files in a shared pool.
    DataDirectory(host.root).identity.write_bytes(encode_identity(host.id, 0.0))
    storage.add_host(host.name, host.root)
    host.on_power_off.append(partial(storage.power_off, host.name))
    host.on_power_on.append(partial(storage.power_on, host.name))
    host.on_freeze.append(partial(storage.set_suspended, host.name, True))
    host.on_thaw.append(partial(storage.set_suspended, host.name, False))


def equip_boot(boot):
    boot.process.on_exit(partial(boot.host.world.storage.note_node_ended, boot.host.name))


def _noting_rounds(ledger, send_round):
    async def send_and_note(*arguments):
        end_round = ledger.begin_round(arguments[-2].id)
        # A taker may send its replica on before its guest writes; that lacks the last writes.
        has_last_writes = ledger.writer_host(arguments[-2].id) == current_host().name
        result = await send_round(*arguments)
        if has_last_writes:
            end_round()
        return result

    return send_and_note


async def _send_file(stream, file, data, progress):
    """The product has the kernel send to the stream's socket, which a simulated link lacks."""
    file.seek(0)
    content = file.read()
    for offset, length in [(0, len(content))] if data is None else data:
        header = b"" if data is None else extents.HEADER.pack(offset, length)
        await stream.send_all(header + content[offset : offset + length])
        progress(length)


class _SetOfProcess:
    """Takes the place of a module's set, which would otherwise be common to all nodes."""

    def __init__(self):
        self._sets = {}

    def __getattr__(self, name):
        return getattr(self._sets.setdefault(current_process(), set()), name)

    def __contains__(self, item):
        return self.__getattr__("__contains__")(item)

    def __iter__(self):
        return self.__getattr__("__iter__")()

    def __and__(self, other):
        return {one for one in self if one in other}
