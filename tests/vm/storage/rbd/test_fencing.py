"""Two nodes start one VM, and the first is suspended at any of its calls to Ceph."""

import time
from pathlib import Path

import pytest

from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.rbd.blocklist import BLOCKLIST_SECONDS, Blocklist
from novacron.vm.storage.rbd.client import CephClient
from novacron.vm.storage.rbd.fencing import EXITED_BLOCKLIST_SECONDS, RbdWriters
from novacron.vm.storage.rbd.server import RbdServer
from novacron.vm.storage.rbd.settings import CephSettings

MAX_CALLS = 15


class FakeCeph:
    def __init__(self):
        self.keys, self.watchers, self.blocklist = {}, set(), {}
        self.calls, self.interruptions = 0, {}

    async def call(self, method, first, seconds=0):
        if interruption := self.interruptions.pop(self.calls, None):
            await interruption()
        self.calls += 1
        if method == "update":
            self.keys = {key: text for key, text in (self.keys | first).items() if text}
        elif method == "blocklist":
            self.blocklist = dict.fromkeys(first, seconds) | self.blocklist
        elif method == "blocklisted":
            return {one: time.time() + self.blocklist[one] for one in self.blocklist.keys() & first}
        elif method == "keys":
            return {key: text for key, text in self.keys.items() if key.startswith(first)}
        return sorted(self.watchers - self.blocklist.keys())

    async def start(self, node, generation):
        """Return whether the guest runs. Its QEMU's address is the node's name and the generation."""
        own, vm = writers(node), Vm.model_construct(name="db", generation=generation)
        try:
            await own.fence_other_nodes(vm)
            await own.note_foreign_clients()
            self.watchers.add(f"{node}{generation}")
            await own.register(vm)
        except VmConflictError:
            await own.release()
            return False
        return True


def server(node):
    settings = CephSettings(rbd_pool="vms", user="", key="", options={})
    return RbdServer("fast", Path(), settings, node)


def writers(node):
    return RbdWriters(server(node), "id")


@pytest.fixture
def fake(monkeypatch):
    monkeypatch.setattr(CephClient, "call", (fake := FakeCeph()).call)
    return fake


async def test_a_former_owner_is_blocklisted_and_cannot_start(fake):
    assert await fake.start("a", 9)
    fake.watchers.clear()
    assert await fake.start("b", 10)
    assert not await fake.start("a", 9)
    assert fake.blocklist == {"a9": BLOCKLIST_SECONDS}


async def test_only_a_killed_qemu_is_blocklisted_after_its_exit(fake):
    fake.watchers = {"operator"}
    await fake.start("a", 1)
    fake.watchers.remove("a1")
    await writers("a").release()
    await fake.start("b", 2)
    await writers("b").release()
    assert fake.blocklist == {"b2": EXITED_BLOCKLIST_SECONDS}


@pytest.mark.parametrize("call", range(MAX_CALLS))
async def test_a_short_entry_becomes_long_whenever_it_expires(fake, call):
    async def expire():
        del fake.blocklist["a1"]

    await fake.start("a", 1)
    fake.blocklist["a1"] = 3600
    fake.calls, fake.interruptions = 0, {call: expire}
    assert await fake.start("b", 2)
    if fake.interruptions.pop(call, None):
        await expire()
    assert await Blocklist(server("c")).renew() == []
    assert fake.blocklist == {"a1": BLOCKLIST_SECONDS}
    assert "blocklist/a1" not in fake.keys


async def test_no_vm_starts_while_ceph_does_not_list_its_former_qemu(fake):
    async def drop_entries():
        fake.blocklist.clear()

    await fake.start("a", 1)
    fake.calls, fake.interruptions = 0, dict.fromkeys(range(MAX_CALLS), drop_entries)
    with pytest.raises(PoolUnavailableError):
        await fake.start("b", 2)
    fake.interruptions.clear()
    assert await fake.start("b", 2)
    assert fake.blocklist == {"a1": BLOCKLIST_SECONDS}


@pytest.mark.parametrize("call", range(MAX_CALLS))
async def test_only_the_new_owner_writes_wherever_the_former_was_suspended(fake, call):
    async def take_over():
        assert await fake.start("b", 3)

    await fake.start("b", 1)
    fake.calls, fake.interruptions = 0, {call: take_over}
    runs = await fake.start("a", 2)
    if fake.interruptions.pop(call, None):
        await take_over()
    else:
        assert call < MAX_CALLS - 1, "later calls are not covered"
    assert not runs or fake.blocklist["a2"] == BLOCKLIST_SECONDS
    assert "b3" not in fake.blocklist
    await fake.start("c", 4)
    assert fake.blocklist["b3"] == BLOCKLIST_SECONDS
