"""The real reader on a real node: what a guest has written comes back from an incremental backup."""

import hashlib
import json
import os
import ssl
import subprocess
import tarfile
import urllib.error
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

import pytest

from guest.file_reader.build import build
from novacron.data_directory import DataDirectory
from novacron.tasks.record import ENDED
from novacron.vm.file_reader.entries import Kind
from tests.integration.joining_nodes import Machine
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.vm.file_reader.written_disks import MIB, TREES, expected_tree, written_disks
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)  # the first run writes the disks

BACKUP = {"target": "vault", "source": "web"}


def request(node, path, body=None):
    token = (node.data / "secrets" / "admin.token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    asked = urllib.request.Request(f"https://{node.rest}/api/v1/{path}", data, headers)
    context = ssl.create_default_context(cafile=node.data / "pki" / "ca.pem")
    try:
        return urllib.request.urlopen(asked, timeout=600, context=context)
    except urllib.error.HTTPError as exc:
        with exc:
            raise AssertionError(exc.read().decode()) from None


def post(node, path, body):
    """Return the response, or the result of the task that it announces."""
    with request(node, path, body) as response:
        content = json.load(response)
    if (task := content.get("task")) is None:
        return content
    while task["state"] not in ENDED:
        task = node.ask(f"tasks/{task['id']}?version={task['version']}&wait=20")
    assert task["state"] == "done", task
    return task["result"]


def download(node, disks, volume, path, format="file"):
    query = urlencode(disks | {"volume": volume, "path": path, "format": format})
    return request(node, f"saved-files/download?{query}")


@contextmanager
def backed_up(root, large_mib):
    """Yield a node whose VM web has the written disks. A full backup has only half of each."""
    build(print)
    disks = written_disks(large_mib)
    settings = {"dwcp.ass.port": "0", "vm.reserved_disk_bytes": "0", "vm.accelerator": "tcg"}
    node = Machine(root, "node", **settings)
    with nothing_left(DataDirectory(node.data)):
        try:
            node.start()
            location = str(quick_repository(root / "vault"))
            post(
                node,
                "backup-targets",
                {"name": "vault", "location": location, "password": PASSWORD},
            )
            post(
                node,
                "vms",
                {"name": "web", "start": False, "memory_bytes": 64 * MIB, "disk_bytes": MIB},
            )
            for name, image in disks.items():
                post(node, "vms/web/disks", {"name": name, "size_bytes": image.stat().st_size})
            for divisor in (2, 1):
                for name, image in disks.items():
                    _write(node, name, image, image.stat().st_size // divisor)
                backup = post(node, "vms/web/backups", {"target": "vault"})["backup"]
            assert backup["incremental"]
            yield node
        finally:
            node.kill()


def _write(node, name, image, size_bytes):
    [volume] = node.data.glob(f"vm/pool/machines/*/{name}_*.qcow2")
    source = {
        "driver": "raw",
        "size": size_bytes,
        "file": {"driver": "file", "filename": str(image)},
    }
    convert = ["qemu-img", "convert", "-n", "--target-is-zero", "-O", "qcow2"]
    subprocess.run([*convert, f"json:{json.dumps(source)}", volume], check=True)


def check_tree(node, disks, volume, large_mib=3):
    """Compare the volume's tar with what the guest wrote, and return its members."""
    found, members = {}, {}
    with (
        download(node, disks, volume, "/tree", "tar") as response,
        tarfile.open(fileobj=response, mode="r|") as archive,
    ):
        for one in archive:
            name = os.fsencode(one.name).removeprefix(b"tree/")
            members[name] = one
            if one.isfile():
                digest = hashlib.file_digest(archive.extractfile(one), "sha256")
                found[name] = Kind.FILE, digest.digest()
            elif one.islnk():
                found[name] = found[os.fsencode(one.linkname).removeprefix(b"tree/")]
            else:
                found[name] = Kind.LINK if one.issym() else Kind.FOLDER, os.fsencode(one.linkname)
    expected = expected_tree(volume, large_mib) | {b"tree": (Kind.FOLDER, b"")}
    expected.pop(b"fifo", None)
    assert found == expected
    return members


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with backed_up(tmp_path_factory.mktemp("saved"), large_mib=3) as made:
        yield made


@pytest.fixture(scope="module")
def backup(node):
    found = post(node, "saved-files/volumes", BACKUP | {"wait": 300})
    return {key: value for key, value in found["disks"].items() if value}


def reader_processes(node):
    def is_reader(process):
        try:
            is_qemu = b"guest=novacron-file-reader" in (process / "cmdline").read_bytes()
            return is_qemu and (process / "cwd").readlink().is_relative_to(node.data)
        except OSError:
            return False

    return [one for one in Path("/proc").glob("[0-9]*") if is_reader(one)]


@pytest.mark.parametrize("volume", TREES)
def test_a_folder_from_an_incremental_backup_equals_what_the_guest_wrote(node, backup, volume):
    members = check_tree(node, backup, volume)
    if "unix" in TREES[volume]:
        assert (members[b"sparse"].issparse(), members[b"hello.txt"].islnk()) == (True, True)


def test_a_snapshot_has_the_same_files_and_stays_as_it_is(node):
    def digests():
        return {one: hashlib.sha256(one.read_bytes()).digest() for one in volumes}

    volumes = [*node.data.glob("vm/pool/machines/*/*.qcow2")]
    post(node, "vms/web/snapshots", {"name": "monday"})
    before = digests()
    for volume in ("mbr.part1", "my-vg:root-fs"):  # Mounting them replays their journals.
        check_tree(node, {"vm": "web", "snapshot": "monday"}, volume)
    assert digests() == before


def test_nothing_is_left_of_the_readers_of_a_killed_node(node, backup):
    with download(node, backup, "mbr.part1", "/tree/hello.txt") as response:
        assert response.read() == b"Hello\n"
    assert reader_processes(node)
    assert [vm["name"] for vm in node.ask("vms")["vms"]] == ["web"]
    node.kill()
    wait_until(lambda: not reader_processes(node), every=0.2)
    node.start()
    wait_until(lambda: not [*node.data.glob("vm/run/reader-*")], every=0.2)
    # It would be refused if a reader still held it.
    node.run("backup", "delete", backup["source"])
