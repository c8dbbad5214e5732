"""VMs cannot reach each other, with no more of Landlock than Debian 12 has."""

from __future__ import annotations

import os
import pwd
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.orchestration.checks.doctor import confinement
from novacron.orchestration.checks.doctor.confinement import ConfinementTrial, check_running_vms
from novacron.vm.devices.pci import free_disk_slot
from novacron.vm.live import hot_plug
from novacron.vm.qemu import installation, local_processes
from novacron.vm.qemu.launcher import FIRST_CONFINING_VERSION, PROGRAM, Launcher
from novacron.vm.qemu.passed_files import LIST_FILE
from novacron.vm.qemu.run_directory import HARDWARE_FILE
from tests.orchestration.qemu_host import MIB, Host, bring, create
from tests.vm.qemu import neighbours
from tests.vm.qemu.neighbours import Neighbour, not_ending_in
from tests.vm_names import id_of
from tests.waiting import until, wait_until

pytestmark = pytest.mark.root("runs the launcher as another user")
USER = pwd.getpwnam("nobody")
AS_VM_USER = {"user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []}


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory that another user can reach. Not in /tmp, which may forbid devices."""
    with tempfile.TemporaryDirectory(prefix="novacron-test-", dir="/var/tmp") as name:
        os.chmod(name, 0o755)
        for directory in ("bin", "lib", "data", "launcher"):
            Path(name, directory).mkdir()
            Path(name, directory).chmod(0o755)
        shutil.copy(PROGRAM, Path(name, "lib"))
        neighbours.build_landlock_of_debian_12(Path(name, "lib/landlock.so"))
        yield Path(name)


def serve(place: Path, **user: object) -> subprocess.Popen[bytes]:
    shutil.chown(place / "launcher", USER.pw_uid)
    command = [place / "lib" / PROGRAM.name, "serve", place / "launcher/socket"]
    process = subprocess.Popen(command, env={"LD_PRELOAD": str(place / "lib/landlock.so")}, **user)
    wait_until((place / "launcher/socket").exists, "the launcher")
    return process


@pytest.fixture
def host(place: Path) -> Iterator[Host]:
    """As under systemd, the launcher has the VMs' user and no privileges."""
    host = Host(place / "data")
    host.vm |= {"launcher": str(place / "launcher/socket"), "accelerator": "tcg"}
    with serve(place, **AS_VM_USER) as launcher:
        yield host
        launcher.kill()
        host.end()


def stand_in(place: Path, name: str, real: str, attempts: list[str]) -> None:
    program = str(place / "lib" / PROGRAM.name)
    (place / "bin" / name).write_text(neighbours.wrapper(real, program, attempts, f"{name}.report"))
    (place / "bin" / name).chmod(0o755)


@pytest.mark.slow
async def test_a_vm_reaches_nothing_of_its_neighbour(
    place: Path, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    qemu = shutil.which(installation.PROGRAM)
    stand_in(place, "qemu", qemu, ["fifo"])
    (place / "base.raw").write_bytes(b"\7" * MIB)
    async with host.running(qemu=str(place / "bin/qemu")) as parts:
        await bring(parts, "base", place / "base.raw", "disk")
        other = await create(parts, "other", image="base", disk_bytes=None)
        guest = parts.power.guest_of(other)
        disk = parts.pools.get("local").path_of(other.disks[0].file)
        [image] = await parts.hypervisor.backing_files(other.disks[0])
        scratch, group = disk.with_name("scratch"), place / "vfio-group"
        scratch.write_text("data")
        os.mknod(group, stat.S_IFCHR | 0o600, os.stat("/dev/null").st_rdev)
        for path in (scratch, group):
            os.chown(path, USER.pw_uid, USER.pw_gid)
        paths = map(str, (guest.directory, disk, scratch, image.path, group))
        attempts = Neighbour(guest.process.pid, *paths, [host.vm["launcher"]]).attempts()
        stand_in(place, "qemu", qemu, attempts)

        vm = await create(parts, "intruder")
        own = parts.hypervisor.directory(vm.id)
        assert not_ending_in("refused", attempts, (own / "qemu.report").read_text()) == {}
        assert scratch.read_text() == "data"
        program = place / "lib" / PROGRAM.name
        monkeypatch.setattr(confinement, "PROGRAM", program)  # The checkout may be private.
        trial = ConfinementTrial(parts.hypervisor.launcher)
        assert (await trial.check_vms_are_apart()).status == "ok"
        with confinement._listening(confinement.SYSTEM_BUS):
            assert (await trial.check_vms_are_apart()).code == "confinement.system_bus"

        # What QEMU writes into its directory does not make the node open the neighbour's disk.
        (own / HARDWARE_FILE).write_text(other.hardware().model_dump_json())
        (own / LIST_FILE).write_text(f'["{disk.parent}"]')
        assert (await parts.hypervisor.hardware(vm)).disks == vm.disks
        assert await parts.power.guest_of(vm).passed_files.options(str(disk)) == {}

        # An image that QEMU was not started with arrives as a descriptor.
        data = vm.disks[0].model_copy(
            update={"name": "data", "file": f"machines/{vm.id}/data.qcow2", "id": "data"}
            | {"slot": free_disk_slot(vm)}
        )
        shutil.copy(disk, parts.pools.get("local").path_of(data.file))
        await parts.hypervisor.grant_volume_access("local", data.file)
        await hot_plug.plug(parts.hypervisor, parts.power.guest_of(vm), vm, data)

        # The control: the same user, and the run directories as open as earlier releases had them.
        os.chown(own.parent, -1, USER.pw_gid)
        own.parent.chmod(0o710)
        done = await trio.run_process(
            [program, "attempt", *attempts], cwd=own, capture_stdout=True, **AS_VM_USER
        )
        expected = neighbours.refused_by_this_kernel(attempts)
        assert not_ending_in("allowed", attempts, done.stdout.decode()) == expected

        assert (await check_running_vms(parts.power.all_guests())).status == "ok"
        assert (await parts.vms.view(id_of(parts, "other")))["confinement_warning"] == ""
        # An outdated launcher that cannot be replaced still starts VMs, and they are named.
        monkeypatch.setattr("novacron.vm.qemu.launcher.FIRST_CONFINING_VERSION", 1000)
        await create(parts, "old")
        finding = await check_running_vms(parts.power.all_guests())
        assert finding.code == "confinement.outdated"
        assert finding.summary.endswith(": old")
        assert (
            "restart or migrate"
            in (await parts.vms.view(id_of(parts, "old")))["confinement_warning"]
        )

    # A node that only adopts VMs closes what the control has opened.
    monkeypatch.setattr(
        "novacron.vm.qemu.launcher.FIRST_CONFINING_VERSION", FIRST_CONFINING_VERSION
    )
    assert own.parent.stat().st_mode & 0o010
    async with host.running():
        await until(lambda: not own.parent.stat().st_mode & 0o077)


@pytest.fixture(autouse=True)
def own_system_bus(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(confinement, "SYSTEM_BUS", place / "bus")


async def test_the_doctor_finds_what_is_open_when_vms_have_the_nodes_user(place: Path) -> None:
    settings = VmSettings(launcher=str(place / "launcher/socket"))
    with serve(place) as process:
        try:
            trial = ConfinementTrial(
                Launcher(settings, DataDirectory(place / "data"), local_processes)
            )
            finding = await trial.check_vms_are_apart()
        finally:
            process.kill()
    assert finding.code == "confinement.open"
    assert finding.summary == "a compromised QEMU could connect to another VM's monitor"
    assert [path.name for path in (place / "data/vm").rglob("*")] == ["run"]
