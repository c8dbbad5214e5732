"""Secure Boot with Debian's signed shim, GRUB and kernel. `make test-release` runs this."""

import re
import struct

import pytest
import trio

from guest.build import APPEND, READY, build, run
from guest.isolation import isolate_network
from guest.signed_boot import fetch_boot_loaders
from tests.orchestration.backups.nodes import migrate
from tests.orchestration.conftest import hosts  # noqa: F401
from tests.orchestration.qemu_host import MIB, bring, create
from tests.vm_names import vm_named

SHIM, GRUB, KERNEL = "EFI/BOOT/BOOTX64.EFI", "EFI/BOOT/grubx64.efi", "kernel"
LOUD = APPEND.replace(" quiet", "")
GRUB_CONFIG = f"linux /kernel {LOUD}\ninitrd /initrd\nboot\n"


@pytest.fixture(scope="module", autouse=True)
def _fetched_and_isolated():
    fetch_boot_loaders()
    build(print)
    isolate_network()


def without_signature(program: bytes) -> bytes:
    """Cut the certificate table off a PE32+ file."""
    entry = struct.unpack_from("<I", program, 0x3C)[0] + 168
    start, size = struct.unpack_from("<II", program, entry)
    assert size
    return program[:entry] + bytes(8) + program[entry + 8 : start]


async def boot_chain(parts, tmp_path, unsigned=(), secure_boot=True):
    paths = (*fetch_boot_loaders(), *build(print))
    files = {
        name: path.read_bytes()
        for name, path in zip((SHIM, GRUB, KERNEL, "initrd"), paths, strict=True)
    }
    files["EFI/debian/grub.cfg"] = GRUB_CONFIG.encode()
    for name, content in files.items():
        path = tmp_path / "esp" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(without_signature(content) if name in unsigned else content)
    run("qemu-img", "convert", "-O", "qcow2", "fat:esp", "disk", cwd=tmp_path)
    await bring(parts, "chain", tmp_path / "disk", "disk")
    hardware = {"firmware": "uefi", "chipset": "q35", "secure_boot": secure_boot, "tpm": True}
    await create(parts, "db", image="chain", disk_bytes=None, memory_bytes=512 * MIB, **hardware)


async def console_until(parts, pattern):
    log = parts.hypervisor.directory(vm_named(parts.inventory, "db").id) / "console.log"
    with trio.move_on_after(240):
        while not re.search(pattern, text := log.read_text(errors="replace"), re.S):
            await trio.sleep(0.2)
        return text
    raise AssertionError(text[-2000:])


async def test_the_signed_chain_boots_also_after_a_migration(hosts, tmp_path):  # noqa: F811
    async with hosts[0].running() as a, hosts[1].running() as b:
        await boot_chain(a, tmp_path)
        console = await console_until(a, READY)
        assert "secureboot: Secure boot enabled" in console
        assert "2.0 TPM" in console
        await migrate(a, "b")
        await b.power.guest_of(vm_named(b.inventory, "db")).execute("system_reset")
        await console_until(b, f"{READY}.*Secure boot enabled.*{READY}")


@pytest.mark.parametrize(
    ("unsigned", "refusal"),
    [(SHIM, "Access Denied"), (GRUB, "Security Violation"), (KERNEL, "bad shim.* signature")],
)
async def test_an_unsigned_part_does_not_boot(hosts, tmp_path, unsigned, refusal):  # noqa: F811
    async with hosts[0].running() as parts:
        await boot_chain(parts, tmp_path, [unsigned])
        assert "Linux version" not in await console_until(parts, f"{refusal}|Linux version")


async def test_the_unsigned_chain_boots_without_secure_boot(hosts, tmp_path):  # noqa: F811
    async with hosts[0].running() as parts:
        await boot_chain(parts, tmp_path, [SHIM, GRUB, KERNEL], secure_boot=False)
        assert "Secure boot enabled" not in await console_until(parts, READY)
