"""Backing chains: long ones, those of earlier releases, and those that leave the pool."""

import errno
import os
import shutil
import struct
import subprocess
from itertools import pairwise
from types import SimpleNamespace

import psutil
import pytest

from novacron.units import MIB
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmInvalidError
from novacron.vm.live.disk_move import copy_stopped
from novacron.vm.storage import qcow2
from novacron.vm.storage.directory import chains
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.qemu_img import Sandbox
from novacron.vm.storage.volumes import Volume, new_name
from tests.vm.disk_files import (
    CONTENT,
    content,
    imported,
    qcow2_disk,
    qemu_img,
    raw_disk,
    ready_pools,
)
from tests.vm.storage.volume_owner import Owner

OLD_VM = "11111111-2222-3333-4444-555555555555"


async def old_chain(driver, length):
    """As release ca96932b wrote it."""
    owner = Owner(driver)
    names = [f"machines/{OLD_VM}/root.{number:03}.qcow2" for number in range(length)]
    owner.disk, owner.expected = names[0], {names[0]: owner.expected[owner.disk]}
    await owner.create()
    await owner.write(3, 1, 7)
    second = driver.pool.path_of(names[1])
    qemu_img("create", "-f", "qcow2", "-F", "qcow2", "-b", f"../../{names[0]}", second)
    template = second.read_bytes()
    for backing, name in pairwise(names[1:]):
        driver.pool.path_of(name).write_bytes(template.replace(names[0].encode(), backing.encode()))
    owner.disk, owner.expected = names[-1], {names[-1]: owner.expected[names[0]]}
    return owner


async def test_a_chain_that_is_too_long_to_open_is_repaired(driver):
    owner = await old_chain(driver, 90)
    with pytest.raises(subprocess.CalledProcessError):
        owner.check()
    async with owner.running():
        await owner.write(4, 1, 8)
    owner.check()


async def test_only_its_own_qemu_repairs_a_chain_that_is_open(driver, monkeypatch):
    owner = await old_chain(driver, 4)
    async with owner.running() as guest:
        monkeypatch.setattr(chains, "SAFE_PATH_BYTES", 0)
        await driver.prepare(owner.disk)
        assert (
            len(chains.links_to_shorten(driver.pool, chains.read_chain(driver.pool, owner.disk)))
            == 3
        )
        await driver.prepare(owner.disk, guest)
        assert not chains.links_to_shorten(driver.pool, chains.read_chain(driver.pool, owner.disk))
        await owner.write(4, 1, 8)
    owner.check()


async def test_the_longest_chain_is_not_extended(driver):
    owner = await old_chain(driver, driver.max_chain_length - 1)
    longest = new_name(OLD_VM, "root")
    await driver.create_overlay(longest, owner.disk)
    with pytest.raises(VmConflictError):
        await driver.create_overlay(new_name(OLD_VM, "root"), longest)


@pytest.mark.slow
async def test_a_running_vm_has_more_snapshots_than_qemu_can_name(driver):
    owner = await Owner(driver).create()
    async with owner.running():
        for number in range(40):
            await owner.write(number, 1, number + 1)
            await owner.snapshot()
        await owner.delete_snapshot(next(iter(owner.expected)))
    owner.check()


async def test_a_chain_that_leaves_the_pool_is_not_read(driver, tmp_path):
    owner = await Owner(driver).create()
    secret = tmp_path / "secret"
    secret.write_bytes(CONTENT)
    qemu_img(
        "rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", secret, driver.pool.path_of(owner.disk)
    )
    with pytest.raises(VmInvalidError, match="secret"):
        await driver.copy_disk_from(new_name("0b", "root"), Volume("local", owner.disk))


@pytest.mark.parametrize(
    ("reference", "format"),
    [
        ("../../images/upload.boot", "qcow2"),
        ("../../images/upload.boot", "raw"),
        ("../../images/upload.iso", "qcow2"),
        ("../../images/upload.raw", "qcow2"),
        ("../../images/upload.raw", "vmdk"),
        ("../../images/upload.raw", ""),
        ("../../images/upload.qcow2", "vmdk"),
        ("file:lower.qcow2", "qcow2"),
        ("other.qcow2@/../lower.qcow2", "qcow2"),
    ],
)
async def test_a_backing_file_that_qemu_would_read_differently_is_refused(
    driver, reference, format
):
    """A move to Ceph has no sandbox, and relies on this check."""
    owner = await Owner(driver).create()
    path = driver.pool.path_of(owner.disk)
    shutil.copy(path, driver.pool.path_of(chains.resolve_backing(owner.disk, reference)))
    qemu_img("rebase", "-u", "-f", "qcow2", "-F", format or "raw", "-b", reference, path)
    header = path.read_bytes().replace(b"@/../", b"\0/../")
    # Under an unknown type, the extension that holds the format is ignored.
    path.write_bytes(header if format else header.replace(b"\xe2\x79\x2a\xca", b"none"))
    with pytest.raises(VmInvalidError, match="the backing chain leads to"):
        await driver.chain_bytes(owner.disk)


async def test_a_header_that_changes_after_its_check_leads_nowhere(driver, tmp_path, monkeypatch):
    owner = await Owner(driver).create()
    secret = tmp_path / "secret"
    secret.write_bytes(CONTENT)
    checked = chains.read_chain(driver.pool, owner.disk)
    monkeypatch.setattr(chains, "read_chain", lambda *_: checked)
    qemu_img(
        "rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", secret, driver.pool.path_of(owner.disk)
    )
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        await driver.copy_disk_from(new_name("0b", "root"), Volume("local", owner.disk))
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        async with driver.as_qcow2(owner.disk):
            pass
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        async with driver.open_export(owner.disk):
            pass
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        await driver.resize(owner.disk, 64 * MIB)


async def moved_content(driver, name):
    await driver.create(moved := new_name("0b", "moved"), 8 * MIB)
    old, new = (SimpleNamespace(pool="local", file=file) for file in (name, moved))
    await copy_stopped(driver._pools, old, new, lambda _: None)
    return content(driver.pool.path_of(moved))


@pytest.mark.parametrize("make_image", [None, raw_disk, qcow2_disk])
async def test_an_unconfined_move_reads_only_the_checked_chain(
    pools, driver, tmp_path, monkeypatch, make_image
):
    lower, upper = new_name("0a", "root"), new_name("0a", "root")
    if make_image:
        image = await imported(pools, make_image(tmp_path / "image"), "local")
        await driver.create_disk_from_image(lower, image, 8 * MIB)
    else:
        await driver.create(lower, 8 * MIB)
    await driver.create_overlay(upper, lower)
    expected = CONTENT if make_image else bytes(len(CONTENT))
    assert await moved_content(driver, upper) == expected

    checked = chains.read_chain(driver.pool, upper)
    monkeypatch.setattr(chains, "read_chain", lambda *_: checked)
    monkeypatch.setattr(Sandbox, "of_volume", lambda *_: None)  # As in a move to Ceph.
    other = raw_disk(tmp_path / "other", content=CONTENT[::-1])
    for name in (lower, upper):
        qemu_img("rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", other, driver.pool.path_of(name))
    assert await moved_content(driver, upper) == expected


async def test_a_move_hears_of_write_errors_since_before_its_copy(driver, monkeypatch):
    """Linux reports such an error to the descriptors that were open when it happened."""
    owner = await Owner(driver).create()
    await driver.create(moved := new_name("0b", "moved"), 8 * MIB)
    path, told = driver.pool.path_of(moved).resolve(), set()

    async def fail_unnoticed(*_, sandbox):
        told.update(one.fd for one in psutil.Process().open_files() if one.path == str(path))

    def fsync(descriptor):
        if descriptor in told:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("novacron.vm.storage.qemu_img.copy_into", fail_unnoticed)
    monkeypatch.setattr(os, "fsync", fsync)
    old, new = (SimpleNamespace(pool="local", file=file) for file in (owner.disk, moved))
    with pytest.raises(VmCapacityError):
        await copy_stopped(driver._pools, old, new, lambda _: None)


async def test_a_disk_with_an_external_data_file_is_not_moved(driver, tmp_path):
    owner = await Owner(driver).create()
    option = f"data_file={tmp_path / 'data'}"
    qemu_img("create", "-f", "qcow2", "-o", option, driver.pool.path_of(owner.disk), "8M")
    with pytest.raises(VmInvalidError, match="an external data file"):
        await moved_content(driver, owner.disk)


def test_a_header_is_read_as_qemu_reads_it(tmp_path):
    path = tmp_path / "disk.qcow2"
    qemu_img("create", "-f", "qcow2", "-u", "-b", "lower", "-F", "raw", path, "8M")
    data = bytearray(path.read_bytes())
    first = data.index(b"\xe2\x79\x2a\xca")
    data[first + 16 : first + 40] = struct.pack(">4sI16s", data[first : first + 4], 4, b"vmdk")
    path.write_bytes(data)
    assert "backing file format: vmdk" in qemu_img("info", path)
    assert qcow2.read_header(path).backing_format == "vmdk"
    for version in (1, 4):
        data[7] = version
        path.write_bytes(data)
        with pytest.raises(VmInvalidError, match="header is corrupt"):
            qcow2.read_header(path)


async def test_a_data_file_is_not_opened_by_a_call_that_reads_no_chain(driver, tmp_path):
    owner = await Owner(driver).create()
    path, secret = driver.pool.path_of(owner.disk), tmp_path / "secret"
    qemu_img("create", "-f", "qcow2", "-o", f"data_file={secret}", path, "8M")
    qemu_img("bitmap", "--add", "-f", "qcow2", path, "changes")
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        await driver.remove_bitmap(owner.disk, "changes")
    with pytest.raises(VmError, match=r"secret.*Permission denied"):
        async with driver.open_export(owner.disk):
            pass


async def test_a_pool_can_be_moved_and_needs_no_other(data_directory, tmp_path):
    (tmp_path / "there").mkdir()
    pools = await ready_pools(data_directory, pools={"fast": str(tmp_path / "there")})
    driver, overlays = driver_for(pools, "fast"), []
    for pool in ("local", "fast"):
        image = await imported(pools, qcow2_disk(tmp_path / f"{pool}.qcow2"), pool)
        clone, overlay = new_name("0a", pool), new_name("0a", pool)
        await driver.create_disk_from_image(clone, image, 20 * MIB)
        await driver.create_overlay(overlay, clone)
        overlays.append(overlay)
    shutil.rmtree(pools.get("local").path)
    driver.pool.path.rename(tmp_path / "elsewhere")
    assert {content(tmp_path / "elsewhere" / name) for name in overlays} == {CONTENT}
