"""What a real node refuses, and how it puts an original back, before a fake source."""

from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.model import Startup
from tests.api.nodes import paired
from tests.orchestration.imports.sources.admins import (
    MAC,
    MIB,
    SLOWLY,
    TO_USER,
    WRITING_GUEST,
    Admin,
    admin_at,
    define,
    hold,
)


def assert_as_before(admin, fake, id, state="running"):
    admin.assert_no_vms()
    original = fake.vms[id]
    assert (original.state, original.autostart, original.holder) == (state, True, "")


async def test_what_would_fail_is_refused_while_the_original_runs(root, fake, tmp_path):
    id, _ = define(fake, tmp_path, "shop", running=True, autostart=True, mac=MAC)
    live = {"live": True, **TO_USER}
    async with admin_at(root, fake) as admin:
        assert await admin.needs("shop", **live) == ""
        assert "--live" in await admin.needs("shop", **TO_USER)
        assert "it is running at old" in await admin.needs("shop", trial=True)
        assert (
            "--map-network 'NIC 1=NETWORK'" in (await admin("source.vm.list"))["vms"][0]["needs"][0]
        )
        nowhere = [{"source": "nic 1", "network": "lan"}]
        assert "lan" in await admin.needs("shop", live=True, network_map=nowhere)
        assert "nowhere" in await admin.needs("shop", pool="nowhere", **live)
        assert "too large" in await admin.needs("shop", memory_bytes=2**40, **live)
        await admin("project.create", name="team", cpus=1, allows=["user-network"])
        assert "quota" in await admin.needs("shop", project="team", cpus=2, **live)
        nics = [{"network": "user", "mac": MAC}]
        other = {"start": False, "memory_bytes": 64 * MIB, "disk_bytes": MIB, "nics": nics}
        await admin.task("vm.create", name="shop", uuid=id, **other)
        text = await admin.refused("source.import", "vm.conflict", vms=["shop"], **live)
        assert f"shop has its UUID {id} and its MAC address {MAC}" in text
        await admin.task("vm.delete", vm="shop")
        await admin.refused("source.import", "vm.not_found", vms=["--all"], **live)
        await admin.refused("source.import", "vm.not_found", tag="none", **live)
        for wrong in ({}, {"tag": "a", "name": "b"}, {"vms": ["shop"], "trial": True}):
            await admin.refused("source.import", "vm.invalid", **wrong, **live)
        assert_as_before(admin, fake, id)
    async with admin_at(root, settings={"vm.reserved_disk_bytes": 2**50}) as admin:
        await admin.refused("source.import", "vm.capacity", vms=["shop"], **live)


async def test_a_failure_before_the_disks_are_served_starts_the_original_again(
    root, fake, tmp_path, monkeypatch
):
    async def fail(*arguments):
        assert fake.vms[id].state == "stopped"
        raise SourceError("injected fault")

    id, _ = define(fake, tmp_path, "shop", running=True, autostart=True)
    monkeypatch.setattr(fake, "mark", fail)
    async with admin_at(root, fake) as admin:
        error = await admin.failure(await admin.begin("shop", live=True))
        assert error["what"] == "injected fault"
        assert "shop at old is as it was before" in error["why"]
        assert_as_before(admin, fake, id)


async def test_a_guest_that_ignores_the_shutdown_is_powered_off_only_on_request(
    root, fake, tmp_path
):
    id, _ = define(fake, tmp_path, "shop", running=True, autostart=True)
    fake.vms[id].ignores_shutdown = True
    briefly = {"live": True, "shutdown_seconds": 1}
    async with admin_at(root, fake) as admin:
        remedy = (await admin.failure(await admin.begin("shop", **briefly)))["remedy"]
        assert "--power-off; if the guest shuts down after all" in remedy
        assert_as_before(admin, fake, id)
        assert (await admin.imported("shop", power_off=True, **briefly))["state"] == "running"


async def test_a_guest_that_shuts_down_after_a_cancellation_is_started_again(
    root, fake, tmp_path, monkeypatch
):
    id, _ = define(fake, tmp_path, "shop", running=True, autostart=True)
    reached = hold(monkeypatch, fake, "shut_down")
    async with admin_at(root, fake) as admin:
        task = await admin.begin("shop", live=True)
        await reached.wait()
        assert (await admin("task.cancel", task=task["id"]))["state"] == "cancelled"
        await admin.until("source.read", lambda source: source["imports"][0]["problem"])
        fake.vms[id].state = "stopped"
        await admin.settled()
        assert_as_before(admin, fake, id)


async def test_the_guard_is_lifted_although_that_fails_and_the_node_restarts(
    root, fake, tmp_path, monkeypatch
):
    async def fail(*arguments):
        raise SourceError("injected fault")

    id, _ = define(fake, tmp_path, "shop", autostart=True)
    with monkeypatch.context() as patch:
        patch.setattr(fake, "unguard", fail)
        async with admin_at(root, fake) as admin:
            assert "injected fault" in (await admin.imported("shop"))["warnings"][-1]
            [pending] = (await admin("source.read"))["imports"]
            assert (pending["state"], pending["problem"]) == ("releasing", "injected fault")
            assert "--force" in await admin.refused("source.remove", "vm.conflict")
            # Only the VM of an unfinished import takes its original back to how it was.
            await admin.task("vm.delete", vm="shop")
    assert fake.vms[id].holder
    async with admin_at(root) as admin:
        await admin.settled()
        await admin("source.remove")
    assert (fake.vms[id].autostart, fake.vms[id].holder) == (False, "")


async def test_autostart_and_ha_that_are_still_on_are_reported(root, fake, tmp_path, monkeypatch):
    read_guard = fake.read_guard

    async def read_as_on(id):
        return (await read_guard(id))._replace(startup=Startup(autostart=True, ha="started"))

    define(fake, tmp_path, "shop")
    monkeypatch.setattr(fake, "read_guard", read_as_on)
    async with admin_at(root, fake) as admin:
        warnings = " | ".join((await admin.imported("shop"))["warnings"])
    assert "shop still starts with its host" in warnings
    assert "HA still manages shop" in warnings


async def test_cancelling_needs_a_confirmation_once_the_guest_has_written(root, fake, tmp_path):
    id, disk = define(fake, tmp_path, "shop", autostart=True, boot=WRITING_GUEST)
    content = disk.read_bytes()
    async with admin_at(root, fake) as admin:
        await admin.imported("shop", live=True, **SLOWLY)
        await admin.until("vm.import.read", lambda loss: loss["written_bytes"], vm="shop")
        assert "--cancel" in await admin.refused("vm.delete", "vm.conflict", vm="shop", force=True)
        assert "512 bytes" in await admin.refused("vm.import.cancel", "vm.conflict", vm="shop")
        assert "512 bytes" in (await admin("plan.vm.import.cancel", vm="shop"))["refusal"]["why"]
        plan = await admin("plan.vm.import.cancel", vm="shop", discard_writes=True)
        assert (plan["refusal"], plan["unknown"]) == (None, [])
        effects = {(one["outcome"], one["kind"]) for one in plan["effects"]}
        assert effects >= {("destroys", "vm"), ("destroys", "disk"), ("stops", "vm")}
        await admin.refused("source.remove", "vm.conflict", force=True)
        started = await admin("vm.import.cancel", vm="shop", discard_writes=True)
        assert started["plan"] == plan
        result = await admin.result(started["task"])
        assert (result["has_written"], result["written_bytes"]) == (True, 512)
        assert "start it there" in result["going_back"]
        assert_as_before(admin, fake, id, "stopped")
    assert disk.read_bytes() == content


async def test_cancelling_the_task_of_a_copy_deletes_the_vm(root, fake, tmp_path):
    id, _ = define(fake, tmp_path, "shop", autostart=True)
    async with admin_at(root, fake) as admin:
        task = await admin.begin("shop", **SLOWLY)
        await admin.until(
            "task.read", lambda now: "copying" in now["progress"]["text"], task=task["id"]
        )
        await admin("task.cancel", task=task["id"])
        await admin.settled()
        assert_as_before(admin, fake, id, "stopped")


async def test_two_nodes_cannot_import_one_vm(fake, tmp_path):
    id, _ = define(fake, tmp_path, "shop", autostart=True)
    async with paired(tmp_path) as pair, pair.a.client() as first, pair.b.client() as second:
        a, b = Admin(pair.a, first), Admin(pair.b, second)
        await a.add_source(fake)
        await a.add_source(fake, "alias")
        # Each has passed its plan before the other has claimed the VM.
        b.host.tasks._nursery, nursery = None, b.host.tasks._nursery
        late = await b.begin("shop", name="late", source="alias")
        await a.begin("shop", **SLOWLY)
        await a.until("source.read", lambda source: source["imports"])
        b.host.tasks._nursery = nursery
        b.host.tasks.note_new_handlers()
        assert "being imported as shop" in (await b.failure(late))["why"]
        await a.until("source.read", lambda source: source["imports"][0]["state"] == "copying")
        assert not (await b.task("vm.import.cancel", vm="shop"))["has_written"]
        assert_as_before(a, fake, id, "stopped")
