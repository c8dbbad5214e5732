"""``novacron vm create``, ``clone``, ``edit`` and ``rename``."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at
from tests.cli.vm.stand_in import TASK, VM, ends, image_view, port, vm_view
from tests.cli.vm.test_arguments import KEY

Run = Callable[..., tuple[int, str, str]]

VMS = "/api/v1/vms"


def posted(rest: Answers) -> Any:
    [(path, body)] = rest.posted
    assert path == VMS
    return body


def test_the_line_of_the_guide_works_as_typed(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "id.pub").write_text(KEY)
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view(publish=[port(8080, 80)]))
    line = (
        "vm create web --image debian-12 --cpus 2 --memory 2G --disk 20G --ssh-key ~/id.pub "
        "--publish 8080:80"
    )
    status, out, err = run(*line.split(), *at(node))
    assert (status, err) == (0, "")
    assert out == "web is running at 127.0.0.1:8080 -> 80; connect with `novacron vm console web`\n"
    assert posted(rest) == {
        "name": "web",
        "image": "debian-12",
        "cpus": 2,
        "memory_bytes": 2 * 1024**3,
        "disk_bytes": 20 * 1024**3,
        "ssh_keys": [KEY],
        "publish": [port(8080, 80)],
        "start": True,
    }


def test_every_option_has_its_field(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    (tmp_path / "data").write_text("#cloud-config\nmanage_etc_hosts: true\n")
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view(state="stopped"))
    line = (
        "vm create web --image i --pool fast --bridge br0 --uefi --display vnc --restart no "
        "--autostart always --after db --after dns --ready tcp:80 --no-start --publish 1:1,2:2 "
        f"--publish 3:3/udp --user-data {tmp_path}/data"
    )
    status, out, _ = run(*line.split(), *at(node))
    assert (status, out) == (0, "created web; start it with `novacron vm start web`\n")
    assert posted(rest) == {
        "name": "web",
        "image": "i",
        "pool": "fast",
        "bridge": "br0",
        "firmware": "uefi",
        "display": "vnc",
        "restart": "no",
        "autostart": "always",
        "after": ["db", "dns"],
        "ready": "tcp:80",
        "start": False,
        "publish": [port(1, 1), port(2, 2), port(3, 3, protocol="udp")],
        "user_data": "#cloud-config\nmanage_etc_hosts: true\n",
        "ssh_keys": [],
    }


def test_a_kernel_is_sent_unless_the_node_has_it(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    kernel, initrd = tmp_path / "vmlinuz", tmp_path / "initrd.img"
    kernel.write_bytes(b"k" * 3_000_000)
    initrd.write_bytes(b"initrd")
    known, new = (hashlib.sha256(file.read_bytes()).hexdigest() for file in (initrd, kernel))
    rest.by_path[f"/api/v1/images?sha256={known}"] = (200, {"images": [image_view(kind="boot")]})
    rest.by_path[f"/api/v1/images?sha256={new}"] = (200, {"images": []})
    ends(rest, "/api/v1/images/upload")
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    options = ["--kernel", str(kernel), "--initrd", str(initrd), "--append", "console=ttyS0"]
    status, _, err = run("vm", "create", "web", *options, *at(node))
    assert (status, err) == (0, "")
    [(_, query, content)] = rest.uploaded
    assert content == kernel.read_bytes()
    assert query == {
        "name": f"vmlinuz-{new[:8]}",
        "kind": "boot",
        "sha256": new,
        "file": "vmlinuz",
        "size": "3000000",
    }
    body = posted(rest)
    assert body["kernel"] == f"vmlinuz-{new[:8]}"
    assert body["initrd"] == image_view()["id"]


@pytest.mark.parametrize("option", ["--kernel", "--iso"])
def test_a_file_is_sent_to_the_shared_pool_of_its_vm(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path, option: str
) -> None:
    (file := tmp_path / "linux").write_bytes(b"k")
    digest = hashlib.sha256(b"k").hexdigest()
    local = [image_view(kind=kind, pool="local") for kind in ("boot", "iso")]
    rest.by_path[f"/api/v1/images?sha256={digest}"] = (200, {"images": local})
    rest.by_path["/api/v1/pools"] = (200, {"pools": [{"name": "team", "shared": True}]})
    ends(rest, "/api/v1/images/upload")
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view())
    assert run("vm", "create", "web", "--pool", "team", option, str(file), *at(node))[0] == 0
    [(_, query, _)] = rest.uploaded
    assert (query["pool"], query["name"]) == ("team", f"linux-team-{digest[:8]}")
    assert posted(rest)[option[2:]] == query["name"]


def test_an_inserted_iso_is_sent_to_the_shared_pool_of_its_vm(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    (file := tmp_path / "tools.iso").write_bytes(b"k")
    digest = hashlib.sha256(b"k").hexdigest()
    rest.by_path[f"/api/v1/images?sha256={digest}"] = (200, {"images": []})
    rest.by_path["/api/v1/pools"] = (200, {"pools": [{"name": "team", "shared": True}]})
    disks = [{"kind": "cdrom", "pool": "local"}, {"kind": "disk", "pool": "team"}]
    rest.by_path[f"{VMS}/web"] = (200, vm_view(disks=disks))
    ends(rest, "/api/v1/images/upload")
    ends(rest, f"{VMS}/web/cdroms/cdrom")
    assert run("vm", "cdrom", "insert", "web", str(file), *at(node))[0] == 0
    [(_, query, _)] = rest.uploaded
    assert query["pool"] == "team"


def test_windows_leaves_its_defaults_to_the_node(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view(display="vnc"))
    options = "--os Windows --iso a --iso b --no-tpm --bios --boot-order cdrom,root --disk-bus SCSI"
    options += " --no-vmgenid --uuid {7B1F0C5E-2A41-4D6B-9C33-0E5D8A6F1B20}"
    run("vm", "create", "desk", *options.split(), *at(node))
    assert posted(rest) == {
        "name": "desk",
        "os": "windows",
        "vmgenid": False,
        "uuid": "7b1f0c5e-2a41-4d6b-9c33-0e5d8a6f1b20",
        "iso": "a",
        "extra_isos": ["b"],
        "tpm": False,
        "firmware": "bios",
        "boot_order": ["cdrom", "root"],
        "disk_bus": "scsi",
        "ssh_keys": [],
        "start": True,
    }


def test_an_installation_gets_a_disk_and_an_image_may_be_named(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    ends(rest, VMS)
    rest.by_path[f"{VMS}/web"] = (200, vm_view(display="vnc"))
    _, out, _ = run("vm", "create", "box", "--iso", "debian-12-netinst", *at(node))
    assert out == "web is running; connect with `novacron vm screen web`\n"
    body = posted(rest)
    assert (body["iso"], body["disk_bytes"]) == ("debian-12-netinst", 20 * 1024**3)
    rest.posted.clear()
    run("vm", "create", "box", "--iso", "debian-12-netinst", "--disk", "none", *at(node))
    assert "disk_bytes" not in posted(rest)


def test_a_file_that_is_not_there_is_no_name_of_an_image(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    for file in ("./gone", "gone.iso"):
        status, _, err = run("vm", "create", "box", "--iso", file, *at(node))
        assert status == 1
        assert f"cannot use {file}" in err
        assert "no such file" in err
    assert rest.posted == []


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ([], "--image (see `novacron image`)"),
        (["--disk", "1G", "--append", "x"], "--kernel"),
    ],
)
def test_a_machine_that_could_not_start_is_not_asked_for(
    run: Run, node: DataDirectory, rest: Answers, options: list[str], hint: str
) -> None:
    status, _, err = run("vm", "create", "web", *options, *at(node))
    assert status == 1
    assert hint in err
    assert rest.posted == []


def test_what_the_node_refuses_is_said_in_its_words(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[VMS] = (
        409,
        {"detail": "cannot create web: port 8080 is in use by nginx", "remedy": "publish another"},
    )
    status, out, err = run("vm", "create", "web", "--image", "i", *at(node))
    assert (status, out) == (1, "")
    assert err.splitlines() == [
        "novacron: cannot create web",
        "  why: port 8080 is in use by nginx",
        "  do:  publish another",
    ]


def test_a_task_that_fails_says_why(run: Run, node: DataDirectory, rest: Answers) -> None:
    error = {"what": "cannot start web", "why": "no QEMU", "remedy": "apt install it", "code": "x"}
    ends(rest, VMS, state="failed", error=error)
    status, out, err = run("vm", "create", "web", "--image", "i", *at(node))
    assert (status, out) == (1, "")
    assert err == "novacron: cannot start web\n  why: no QEMU\n  do:  apt install it\n"
    status, out, err = run("vm", "create", "web", "--image", "i", "--json", *at(node))
    assert (status, err) == (1, "")
    assert json.loads(out)["error"] == error


def test_nobody_has_to_wait(run: Run, node: DataDirectory, rest: Answers) -> None:
    ends(rest, VMS)
    assert run("vm", "create", "web", "--image", "i", "--no-wait", *at(node)) == (
        0,
        f"{TASK}\n",
        "",
    )
    assert [path for path, _ in rest.asked] == []


def test_an_interruption_leaves_the_task_alone_and_says_how_to_end_it(
    run: Run, node: DataDirectory, rest: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*args: object) -> None:
        raise KeyboardInterrupt

    ends(rest, VMS)
    monkeypatch.setattr("novacron.cli.follower.RetryingClient.get", interrupt)
    status, out, err = run("vm", "create", "web", "--image", "i", *at(node))
    assert (status, out) == (130, "")
    assert re.search("still running.* 7a7a1234", err)
    assert "`novacron task cancel 7a7a1234`" in err
    assert len(rest.posted) == 1


def test_a_clone_and_a_new_name(run: Run, node: DataDirectory, rest: Answers) -> None:
    ends(rest, f"{VMS}/web/clone", subject="web-2")
    rest.by_path[f"{VMS}/web-2"] = (200, vm_view("web-2"))
    line = ["vm", "clone", "web", "web-2", "--snapshot", "before", "--start"]
    status, out, _ = run(*line, *at(node))
    assert (status, out) == (0, "web-2 is running; connect with `novacron vm console web-2`\n")
    assert rest.posted[0][1] == {"name": "web-2", "snapshot": "before", "start": True}
    rest.by_path[f"{VMS}/web"] = (200, vm_view("old") | {"restart_needed": False})
    assert run("vm", "rename", "web", "old", *at(node)) == (0, "renamed web to old\n", "")
    assert rest.patched == [(f"{VMS}/web", {"name": "old"})]


def test_only_what_is_given_is_changed(run: Run, node: DataDirectory, rest: Answers) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view() | {"restart_needed": True})
    status, out, _ = run("vm", "edit", "web", "--memory", "4G", "--publish", "none", *at(node))
    assert status == 0
    assert out == "updated web; run `novacron vm restart web` to apply the change\n"
    assert rest.patched == [(f"{VMS}/web", {"memory_bytes": 4 * 1024**3, "publish": []})]
    status, _, err = run("vm", "edit", "web", *at(node))
    assert status == 1
    assert "novacron vm edit --help" in err
    assert VM


def test_a_cpu_model_may_be_typed_with_spaces_but_carries_no_other_option(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    rest.by_path[f"{VMS}/web"] = (200, vm_view() | {"restart_needed": False})
    assert run("vm", "edit", "web", "--cpu-model", " haswell, +pcid", *at(node))[0] == 0
    status, _, err = run("vm", "edit", "web", "--cpu-model", "Haswell -snapshot", *at(node))
    assert status != 0
    assert "--cpu-model" in err
    assert rest.patched == [(f"{VMS}/web", {"cpu_model": "haswell,+pcid"})]
