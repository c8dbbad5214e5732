"""An administrator at a real node whose source ``old`` is a real libvirt or a fake."""

from __future__ import annotations

import contextlib
import subprocess

import trio

from novacron.orchestration.component import Orchestration
from tests.api import vm_layer
from tests.api.nodes import running
from tests.api.routes import OPERATIONS
from tests.vm.sources.lab import GUEST, make_disk
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

MIB = 2**20
WRITING_GUEST = bytes.fromhex("31c0 8ec0 b80103 b90200 30f6 bb007c cd13") + GUEST
"""Copies its boot sector to the second sector."""
SLOWLY = {"limit_bytes_per_second": 1}
"""Keeps the copy of a disk from :func:`define` from ending."""
MAC = "52:54:00:12:34:56"
TO_USER = {"network_map": [{"source": "NIC 1", "network": "user"}]}
SETTINGS = {"vm.memory_overcommit": 10.0}
ROWS = {row.name: row for row in OPERATIONS}


class Admin:
    def __init__(self, node, client) -> None:
        self.node, self._client = node, client
        self.host = node.real[Orchestration].host

    async def send(self, operation, /, headers=None, **fields):
        row = ROWS[operation]
        rest = {key: value for key, value in fields.items() if key not in row.path_fields}
        path = row.path.format(**{"source": "old"} | fields)
        given = {"json" if row.has_body else "params": rest}
        return await self._client.request(row.method, path, headers=headers, **given)

    async def __call__(self, operation, /, **fields):
        response = await self.send(operation, **fields)
        assert response.is_success, response.text
        ROWS[operation].answer_record().model_validate_json(response.text)
        return response.json()

    async def refused(self, operation, code, /, **fields):
        """Return the text of a refusal."""
        response = await self.send(operation, **fields)
        assert response.is_error, response.text
        assert response.json()["code"] == code, response.text
        return response.text

    async def begin(self, *vms, **fields):
        return (await self("source.import", vms=vms, **fields))["task"]

    async def result(self, task):
        task = await vm_layer.ended(self.node, task)
        assert task["state"] == "done", task["error"]
        return task["result"]

    async def failure(self, task):
        task = await vm_layer.ended(self.node, task)
        assert task["state"] == "failed", task
        return task["error"]

    async def imported(self, vm, **fields):
        [outcome] = (await self.result(await self.begin(vm, **fields)))["vms"]
        return outcome

    async def task(self, operation, /, **fields):
        return await self.result((await self(operation, **fields))["task"])

    async def needs(self, *vms, **fields):
        plan = await self("source.import.plan", vms=vms, **fields)
        return " | ".join(need for vm in plan["vms"] for need in vm["needs"])

    async def until(self, operation, condition, /, **fields):
        with trio.fail_after(DEADLINE):
            while not condition(found := await self(operation, **fields)):
                await trio.sleep(0.1)
        return found

    async def settled(self):
        """Wait until no import needs the source."""
        await self.until("source.read", lambda source: not source["imports"])

    async def add_source(self, old, name="old"):
        address = old.address()
        await self(
            "source.add",
            name=name,
            kind="libvirt",
            address=f"{address.host}:{address.port}",
            host_key=address.host_key,
            private_key=address.private_key,
        )

    def assert_disk(self, vm, expected):
        [disk] = vm_named(self.host.inventory, vm).disks
        path = self.host.pools.get(disk.pool).path / disk.file
        subprocess.run(["qemu-img", "compare", "-qU", path, expected], check=True)

    def assert_no_vms(self):
        assert not self.host.inventory.vms
        assert not [*self.host.pools.get("local").vms.glob("*")]


@contextlib.asynccontextmanager
async def admin_at(root, old=None, settings=None):
    """Run a node, and add *old* to it. Leaving interrupts its tasks, and its VMs run on."""
    async with running(root, SETTINGS | (settings or {})) as node, node.client() as client:
        admin = Admin(node, client)
        if old is not None:
            await admin.add_source(old)
        yield admin


def define(old, folder, name, *, boot=True, **hardware):
    """Define a VM with 6 MiB of data, and return its id and its disk."""
    disk = make_disk(folder / f"{name}.raw", data={MIB: b"data" * (3 * MIB // 2)}, boot=boot)
    id = old.define(name, [disk], **hardware)
    if hardware.get("running") and boot is True:
        old.wait_for_guest(id)
    return id, disk


def is_guarded(old, id):
    return "NovaCron is importing" in old.virsh("dumpxml", "--inactive", id)


def has_autostart(old, id):
    return id in old.virsh("list", "--all", "--autostart", "--uuid")


def hold(monkeypatch, driver, method):
    """Have the driver's *method* wait forever, and return the event that it has been called."""
    reached = trio.Event()

    async def wait(*arguments, **options):
        reached.set()
        await trio.sleep_forever()

    monkeypatch.setattr(driver, method, wait)
    return reached
