"""New Windows VMs are not frozen for rounds, and the doctor names those that are."""

import pytest

from novacron.orchestration.checks.doctor.freezing import check_freezing
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.host.hooks import PeerRelease
from novacron.orchestration.imports.requests import SendVm
from novacron.orchestration.scheduler.creation import _for_release
from novacron.vm.errors import VmUnavailableError
from novacron.vm.settings import FREEZE_SETTINGS
from novacron.vm.spec import Vm
from novacron.vm.storage.images.file_streams import Upload
from novacron.vm.versions import WINDOWS_SPEC_VERSION, check_receiver
from tests.orchestration.availability.replication.test_mixed_releases import assume_peers
from tests.orchestration.qemu_host import MIB, ended
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.orchestration.storage.test_archive_imports import parts_of
from tests.vm.foreign.samples import pack
from tests.vm_names import vm_named

OLD = PeerRelease("b", "b", WINDOWS_SPEC_VERSION - 1, protects_vms=True)
NEW = OLD._replace(spec_version=WINDOWS_SPEC_VERSION)
SMALL = {"memory_bytes": 64 * MIB, "disk_bytes": MIB, "start": False}
WINDOWS = {"os": "windows", "firmware": "bios", "tpm": False}


def frozen_for(parts, name):
    vm = vm_named(parts.inventory, name)
    return " ".join(one.removeprefix("freeze_") for one in FREEZE_SETTINGS if getattr(vm, one))


async def test_a_new_windows_vm_is_frozen_only_for_backups(host, monkeypatch):
    async with host.running() as parts:

        async def created(name, **more):
            request = CreateVm(name=name, **SMALL, **more)
            started = await parts.vm_creation.create(request, "test", ANN, here=True)
            result = await ended(parts, await parts.tasks.wait_ended(started["task"]["id"]))
            return frozen_for(parts, name), "--no-freeze-replicas" in str((started, result))

        assume_peers(monkeypatch, parts, NEW)
        assert await created("linux") == ("backups replicas sites", False)
        assert await created("new", **WINDOWS) == ("backups", False)
        assert await created("asked", **WINDOWS, freeze_sites=True) == ("backups sites", False)
        assume_peers(monkeypatch, parts, NEW, OLD)
        assert await created("early", **WINDOWS) == ("backups replicas sites", True)


@pytest.mark.parametrize(
    ("line", "peer", "frozen", "is_noted"),
    [
        ("ostype: win11", NEW, "backups", False),
        ("agent: 1,freeze-fs-on-backup=0", NEW, "", False),
        ("agent: 1,freeze-fs-on-backup=0", OLD, "backups replicas sites", True),
    ],
)
async def test_an_import_turns_freezes_off(
    host, tmp_path, monkeypatch, line, peer, frozen, is_noted
):
    (tmp_path / "100.conf").write_text(f"sata0: local:root.raw\nmemory: 64\n{line}\n")
    (tmp_path / "root.raw").write_bytes(bytes(MIB))
    package = pack([tmp_path / "100.conf", tmp_path / "root.raw"]).read_bytes()
    async with host.running() as parts:
        assume_peers(monkeypatch, parts, peer)
        request, upload = SendVm(name="db", foreign=True), Upload(parts_of(package))
        result = await ended(parts, await parts.foreign_imports.receive(request, "test", upload))
        assert frozen_for(parts, "db") == frozen
        assert ("freezing stays on" in str(result["not_carried_over"])) == is_noted


@pytest.mark.parametrize("setting", FREEZE_SETTINGS)
def test_an_older_release_takes_a_vm_only_while_it_freezes(setting):
    request = _for_release(CreateVm(name="db", **WINDOWS, **{setting: True}), OLD.spec_version)
    assert not request.model_fields_set & {*FREEZE_SETTINGS}
    vm = Vm(name="db", memory_bytes=MIB, os="windows")
    check_receiver(vm, OLD.spec_version, "", "b")
    with pytest.raises(VmUnavailableError, match=f"--no-{setting.replace('_', '-')}"):
        check_receiver(vm.model_copy(update={setting: False}), OLD.spec_version, "", "b")


@pytest.mark.parametrize(
    ("settings", "site_seconds", "options"),
    [
        ({}, 0, ""),
        ({}, 300, "--no-freeze-sites"),
        ({"replicate_seconds": 60}, 0, "--no-freeze-replicas"),
        ({"replicate_seconds": 3600}, 300, "--no-freeze-replicas --no-freeze-sites"),
        ({"replicate_seconds": 59}, 86_400, ""),
        ({"replicate_seconds": 60, "freeze_replicas": False, "freeze_sites": False}, 300, ""),
        ({"replicate_seconds": 60, "os": "linux"}, 300, ""),
    ],
)
async def test_the_doctor_names_windows_vms_that_are_frozen_often(settings, site_seconds, options):
    vm = Vm(**{"name": "sql", "memory_bytes": MIB, "os": "windows", **settings})
    found = await check_freezing([vm], lambda vm: site_seconds)
    assert found.status == ("warning" if options else "ok")
    assert [*found.commands] == [f"novacron vm edit sql {options}"] * bool(options)
    assert ("sql every" in found.summary) == bool(options)
