"""A new device is its own module, a declaration in settings.py and an entry in the registry."""

import subprocess
import sys

import pytest

from novacron.orchestration.frame.requests import CreateVm, StopVm
from novacron.orchestration.storage.requests import CloneVm
from novacron.vm.devices import registry
from novacron.vm.errors import VmUnavailableError
from tests.architecture.tree import ROOT
from tests.orchestration.disk_contents import assert_clean
from tests.orchestration.qemu_host import create, ended, submit, until, vm_directory
from tests.orchestration.vms.boot_counter import BootCounter
from tests.vm_names import vm_named

# In a process of its own, because the models are built from the settings when they are imported.
WITH_THE_TWO_EDITS = '''
import importlib.util, pathlib, sys, trio

found = importlib.util.find_spec("novacron.vm.settings")
source = open(found.origin).read().replace("    cpus: Annotated[", """\\
    boot_counter: Annotated[bool, Since(6), Setting("A boot counter.", editable=False)] = False
    cpus: Annotated[""")
sys.modules[found.name] = module = importlib.util.module_from_spec(found)
exec(source, vars(module))

from novacron.vm.devices import registry
from tests.orchestration.vms.boot_counter import BootCounter
registry.OPTIONAL_DEVICES = (*registry.OPTIONAL_DEVICES, BootCounter())

from tests.orchestration.qemu_host import Host
from tests.orchestration.vms.test_new_device import use_the_device
trio.run(use_the_device, Host(pathlib.Path(sys.argv[1])))
'''


async def companions(parts):
    children = await parts.hypervisor.launcher.children()
    return {name for name in ("boot-counter", "tpm") for one in children if name in one.id}


async def wait_for_count(parts, name, strokes):
    file = vm_directory(parts, vm_named(parts.inventory, name)) / "boot_counter-state.bin"
    await until(lambda: file.read_bytes().rstrip(b"\0") == strokes, f"the count of {name}")


async def use_the_device(host):
    async with host.running() as parts:
        # Beside a TPM, so that each companion must get its own descriptor and state.
        await create(parts, "db", boot_counter=True, tpm=True)
        assert await companions(parts) == {"boot-counter", "tpm"}
        await wait_for_count(parts, "db", b"I")
        await ended(parts, await parts.commands.stop(StopVm(vm="db", force=True), "test"))
        assert await companions(parts) == set()

        request = CloneVm(vm="db", name="clone", start=True)
        cloned = await ended(parts, await parts.clones.clone(request, "test"))
        assert "counts on from db" in cloned["warning"]
        await wait_for_count(parts, "clone", b"II")
        await wait_for_count(parts, "db", b"I")
        await assert_clean(parts)
        assert registry.settings_implied_by(["boot_counter-state.bin"]) == {"boot_counter": True}

        request = CreateVm(name="web", disk_bytes=2**20, boot_counter=True)
        assert "counter-tools" not in str(await parts.vm_creation.placement(request))
        BootCounter.program = "not-installed"
        assert "counter-tools" in str(await parts.vm_creation.placement(request))
        with pytest.raises(VmUnavailableError):
            await submit(parts, request)


@pytest.mark.slow
def test_a_new_device_gets_its_package_its_process_and_its_state_from_two_edits(host):
    command = [sys.executable, "-c", WITH_THE_TWO_EDITS, str(host.root)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
