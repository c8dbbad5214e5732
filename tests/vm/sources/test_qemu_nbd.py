"""Serving through a source's qemu-nbd, for every kind of disk that QEMU opens there."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
import trio

from bench.lab.netns import run
from novacron.units import MIB
from novacron.vm.sources import disk_marks, qemu_nbd
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.images import Image, measure
from novacron.vm.sources.shell import command, open_shell
from tests.vm.sources.contract import small_disk
from tests.vm.sources.exports import equals, until
from tests.vm.sources.lab import SourceHost, make_disk

pytestmark = [pytest.mark.slow, pytest.mark.root("runs sshd in namespaces")]
WHAT = "cannot test"
SERVE = """import sys, trio, pathlib
from novacron.vm.sources import model, qemu_nbd, shell
async def main():
    address, disk = model.Address.model_validate_json(input()), model.SourceDisk.model_validate_json(input())
    async with shell.open_shell(address) as there, qemu_nbd.serve(there, {pathlib.Path(sys.argv[1]): disk}):
        await trio.sleep_forever()
trio.run(main)
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with SourceHost(tmp_path_factory.mktemp("source")) as host:
        yield host


@pytest.fixture
async def shell(host):
    async with open_shell(host.address()) as shell:
        yield shell
    host.link.restore()
    await until(lambda: is_clean(host))


def is_clean(host) -> bool:
    return not host.processes("qemu-nbd") and not os.listdir(host.path("/run/tmp"))


async def disk_of(shell, path, format="raw", **more):
    disks, blockers = await measure(shell, {"vda": Image(str(path), format, **more)})
    assert blockers == ()
    return disks[0]


def is_locked(path, format) -> bool:
    done = subprocess.run(["qemu-io", "-f", format, "-c", "quit", path], capture_output=True)
    return b"lock" in done.stderr


@pytest.mark.parametrize("format", ["raw", "qcow2", "vmdk", "vdi"])
async def test_each_format_is_served_raw_and_locked_against_writers(shell, tmp_path, format):
    file = make_disk(tmp_path / "a", format=format, data={MIB: b"data"})
    async with qemu_nbd.serve(shell, {tmp_path / "s": await disk_of(shell, file, format)}):
        assert await equals(tmp_path / "s", file, format)
        assert is_locked(file, format)
    assert not is_locked(file, format)


async def test_a_header_that_a_guest_wrote_into_a_raw_disk_stays_data(shell, tmp_path):
    secret, file, top = small_disk(tmp_path / "secret"), tmp_path / "a", tmp_path / "top"
    run(["qemu-img", "create", "-f", "qcow2", "-b", str(secret), "-F", "raw", str(file)])
    os.truncate(file, MIB)
    run(["qemu-img", "create", "-f", "qcow2", "-b", str(file), "-F", "raw", str(top)])
    for disk in (await disk_of(shell, file), await disk_of(shell, top, "qcow2")):
        assert await qemu_nbd.read_image(shell, disk) == file.read_bytes()


async def test_images_that_would_need_a_guess_are_blocked(shell, tmp_path):
    def qcow2(name, *options):
        run(["qemu-img", "create", "-f", "qcow2", *options, str(tmp_path / name), "4M"])
        return Image(str(tmp_path / name), "qcow2")

    base = small_disk(tmp_path / "base")
    images = {
        "does not state the format": qcow2("unstated", "-b", str(base), "-F", "raw"),
        "needs nbd": qcow2("remote", "-u", "-b", "nbd:unix:/run/none", "-F", "raw"),
        "keeps its data": qcow2("split", "-o", f"data_file={tmp_path}/data"),
        "cannot be opened": Image(str(base), "qcow2"),
        "needs --help": Image("--help", "raw"),
        "has the format": Image(str(base), "raw; id"),
        "has a path": Image("/a\udcff", "raw"),
    }
    header = (tmp_path / "unstated").read_bytes()
    (tmp_path / "unstated").write_bytes(header.replace(bytes.fromhex("e2792aca"), b"none", 1))
    disks, blockers = await measure(shell, images)
    assert disks == ()
    assert len(blockers) == len(images)
    for words in images:
        assert any(one.why.startswith(f"disk {words} {words}") for one in blockers), words


async def test_a_block_device_is_served_and_its_writes_are_counted(shell, tmp_path):
    file, link = small_disk(tmp_path / "a"), tmp_path / "volume"
    device = run(["losetup", "--find", "--show", str(file)]).strip()
    try:
        disk = await disk_of(shell, link, before=command("ln", "-sf", device, str(link)))
        marked = disk_marks.facts([disk], await shell.output(disk_marks.script([disk]), what=WHAT))

        async def changes():
            output = await shell.output(disk_marks.script_for(marked), what=WHAT)
            return disk_marks.changes(marked, output)

        link.unlink()
        assert await changes() == ""
        async with qemu_nbd.serve(shell, {tmp_path / "s": disk}):
            assert await equals(tmp_path / "s", file)
            assert is_locked(device, "raw")
        assert await changes() == ""
        run(["qemu-io", "-f", "raw", "-c", "write 0 4k", device])
        assert "has been written to" in await changes()
    finally:
        run(["losetup", "--detach", device])


@pytest.mark.parametrize("setting", ["AllowStreamLocalForwarding", "AllowTcpForwarding"])
async def test_the_probe_finds_that_forwarding_is_forbidden(host, shell, tmp_path, setting):
    disk = await disk_of(shell, small_disk(tmp_path / "a"))
    host.configure_sshd(**{setting: "no"})
    try:
        async with open_shell(host.address()) as restricted:
            with pytest.raises(SourceError, match=f"Allow forwarding.*{setting}"):
                await qemu_nbd.probe(restricted, [disk])
    finally:
        host.configure_sshd()


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("echo 'sh: qemu-nbd: not found' >&2; exit 127", "qemu-utils"),
        ("[ $1 = --version ] && exit; exec $real $3 $4 null-co://", "for writing"),
        ("[ $1 = --version ]", "did not start"),
    ],
)
async def test_the_probe_finds_an_unfit_server(host, shell, tmp_path, script, words):
    disk = await disk_of(shell, small_disk(tmp_path / "a"))
    with host.replaced("qemu-nbd", script), pytest.raises(SourceError, match=words):
        await qemu_nbd.probe(shell, [disk])


async def test_a_server_that_dies_ends_the_block(host, shell, tmp_path):
    disk = await disk_of(shell, small_disk(tmp_path / "a"))

    async def serve():
        async with qemu_nbd.serve(shell, {tmp_path / "1": disk, tmp_path / "2": disk}):
            host.run(["sh", "-c", f"kill -9 {host.processes('qemu-nbd')[0]}"])
            await trio.sleep_forever()

    with pytest.raises(SourceError, match="ended"):
        await serve()
    async with qemu_nbd.serve(shell, {tmp_path / "1": disk}):
        assert await equals(tmp_path / "1", tmp_path / "a")


async def test_servers_behind_a_cut_link_end_by_themselves(host, shell, tmp_path, monkeypatch):
    monkeypatch.setattr(qemu_nbd, "SILENCE_SECONDS", 10)
    monkeypatch.setattr(qemu_nbd, "STOP_SECONDS", 0.2)
    disk = await disk_of(shell, small_disk(tmp_path / "a"))
    async with qemu_nbd.serve(shell, {tmp_path / "s": disk}):
        host.link.cut()
    await until(lambda: not shell.is_connected)
    await until(lambda: is_clean(host))


async def test_a_killed_node_leaves_nothing_at_the_source(host, shell, tmp_path):
    disk = await disk_of(shell, small_disk(tmp_path / "a"))
    orders = f"{host.address().model_dump_json()}\n{disk.model_dump_json()}\n".encode()
    argv, variables = [sys.executable, "-c", SERVE, tmp_path / "s"], {"TMPDIR": str(tmp_path)}
    node = await trio.lowlevel.open_process(argv, stdin=subprocess.PIPE, env=os.environ | variables)
    try:
        await node.stdin.send_all(orders)
        await until((tmp_path / "s").exists)
        sessions = len(host.processes("cat"))
    finally:
        node.kill()
        await node.stdin.aclose()
        await node.wait()
    await until(lambda: is_clean(host) and len(host.processes("cat")) < sessions)
