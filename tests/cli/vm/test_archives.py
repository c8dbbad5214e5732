"""Images and machines as files: ``novacron image import``, ``novacron vm export`` and ``import``."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at
from tests.cli.streams import Peer
from tests.cli.vm.stand_in import VM, ends, image_view, vm_view

Run = Callable[..., tuple[int, str, str]]

UPLOAD = "/api/v1/images/upload"
EXPORT = f"/api/v1/vms/{VM}/export"


def test_an_uploaded_image_is_named_after_its_file(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    ends(rest, UPLOAD, subject="debian-12")
    rest.by_path["/api/v1/images/debian-12"] = (200, image_view())
    file = tmp_path / "debian-12.qcow2"
    file.write_bytes(b"QFI\xfb" * 700_000)
    status, out, err = run("image", "import", str(file), "--sha256", "AB" * 32, *at(node))
    assert (status, err) == (0, "")
    assert out.startswith(
        "imported debian-12 (2.0 GiB); use it with `novacron vm create NAME --image debian-12`"
    )
    query = {"sha256": "ab" * 32, "name": "debian-12", "file": file.name, "size": "2800000"}
    assert rest.uploaded == [(UPLOAD, query, file.read_bytes())]


def test_a_url_is_fetched_by_the_node(run: Run, node: DataDirectory, rest: Answers) -> None:
    ends(rest, "/api/v1/images", subject="netinst")
    rest.by_path["/api/v1/images/netinst"] = (200, image_view(kind="iso", name="netinst"))
    url = "https://images.example.org/netinst.iso"
    status, out, _ = run("image", "import", url, "--pool", "fast", *at(node))
    assert status == 0
    assert "--iso netinst" in out
    assert rest.posted == [("/api/v1/images", {"url": url, "pool": "fast"})]
    assert run("image", "import", "HTTPS://a.test/\udcfc.iso", *at(node))[0] == 0
    assert rest.posted[1] == ("/api/v1/images", {"url": "https://a.test/%FC.iso"})


def test_an_upload_that_is_refused_midway_ends_with_the_nodes_reason(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    detail = "cannot import page.qcow2: it is an HTML page"
    rest.by_path[UPLOAD] = (422, {"detail": detail, "remedy": "download the image itself"})
    file = tmp_path / "page.qcow2"
    file.write_bytes(b"<html>" * 5_000_000)
    status, out, err = run("image", "import", str(file), *at(node))
    assert (status, out) == (1, "")
    assert err.splitlines() == [
        "novacron: cannot import page.qcow2",
        "  why: it is an HTML page",
        "  do:  download the image itself",
    ]


def test_an_unusable_source_is_refused_before_the_node_is_called(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    (tmp_path / "empty").touch()
    for name, why in (("gone", "no such file"), ("", "a directory"), ("empty", "empty")):
        status, _, err = run("image", "import", str(tmp_path / name), *at(node))
        assert status == 1
        assert why in err
    assert rest.asked == []


def test_the_checksum_may_be_given_as_a_file(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    sums = tmp_path / "SHA256SUMS"
    sums.write_text(f"{'cd' * 32}  other.iso\n{'ab' * 32} *netinst.iso\n")
    ends(rest, "/api/v1/images")
    url = "https://images.example.org/netinst.iso"
    run("image", "import", url, "--sha256", str(sums), "--no-wait", *at(node))
    assert rest.posted == [("/api/v1/images", {"url": url, "sha256": "ab" * 32})]
    run("image", "import", url, "--checksum", "ab" * 64, "--no-wait", *at(node))
    assert rest.posted[-1] == ("/api/v1/images", {"url": url, "checksum": "ab" * 64})
    status, _, err = run("image", "import", url, "--sha256", "ab" * 16, *at(node))
    assert status == 1
    assert "MD5" in err


def test_images_are_listed_and_deleted(run: Run, node: DataDirectory, rest: Answers) -> None:
    images = [image_view(used_by=["a", "b", "c", "d"])]
    rest.by_path["/api/v1/images"] = (200, {"images": images})
    _, out, _ = run("image", *at(node))
    assert out.splitlines()[1].endswith("local  a, b, c and 1 more")
    rest.by_path["/api/v1/images/old"] = (200, {"deleted": "1111"})
    in_use = {"detail": "cannot delete debian-12: web uses it"}
    rest.by_path["/api/v1/images/debian-12"] = (409, in_use)
    status, out, err = run("image", "rm", "debian-12", "old", *at(node))
    assert (status, out) == (1, "deleted image old\n")
    assert "web uses it" in err


def test_the_images_of_the_cluster_are_listed_with_their_nodes_and_uses(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    copies = [{"pool": "team"}, {"pool": "local"}]
    image = image_view(reference="base@a", nodes=["a", "b"], copies=copies, uses=["web (b)"])
    rest.by_path["/api/v1/cluster/images"] = (200, {"images": [image]})
    row = run("image", *at(node))[1].splitlines()[1]
    assert row.startswith("base@a")
    assert " ".join(row.split()).endswith("local, team a, b web (b)")
    rest.by_path["/api/v1/nodes/b/images/base"] = (200, {"deleted": "1111"})
    assert run("image", "delete", "base", "--node", "b", *at(node))[0] == 0


def exports(rest: Answers, content: bytes, **end: object) -> None:
    def give(peer: Peer) -> None:
        for start in range(0, len(content), 100_000):
            peer.send(content[start : start + 100_000])
        peer.send({"end": True, "sha256": hashlib.sha256(content).hexdigest()} | end)
        peer.close()

    rest.by_path["/api/v1/vms/web"] = (200, vm_view())
    rest.streams[EXPORT] = give


def test_export_writes_a_complete_file_or_none(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    content = bytes(range(256)) * 2000
    exports(rest, content)
    folder = tmp_path / "out"
    folder.mkdir()
    status, out, _ = run("vm", "export", "web", str(folder), *at(node))
    assert (status, out) == (0, f"exported web to {folder}/web.tar (500 KiB)\n")
    assert (folder / "web.tar").read_bytes() == content
    status, _, err = run("vm", "export", "web", str(folder / "web.tar"), *at(node))
    assert status == 1
    assert "--overwrite" in err
    exports(rest, content, sha256="00")
    status, _, err = run("vm", "export", "web", str(folder / "web-2.tar"), *at(node))
    assert status == 1
    assert "incomplete" in err
    assert [path.name for path in folder.iterdir()] == ["web.tar"]


def test_import_uploads_an_exported_vm(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    path = "/api/v1/vms/import"
    ends(rest, path, subject="web-2")
    file = tmp_path / "web.tar"
    file.write_bytes(b"archive")
    status, out, _ = run("vm", "import", str(file), "--name", "web-2", *at(node))
    assert (status, out) == (0, "imported web-2; start it with `novacron vm start web-2`\n")
    assert rest.uploaded == [(path, {"name": "web-2", "size": "7"}, b"archive")]
    _, out, _ = run("vm", "import", str(file), "--json", *at(node))
    assert json.loads(out)["state"] == "done"


@pytest.mark.parametrize(
    "refusal",
    [None, "invalid request: query.data_bytes: unknown", "cannot read a call: (ValidationError)"],
)
def test_holes_are_not_uploaded_unless_the_node_is_older(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path, refusal: str | None
) -> None:
    ends(rest, UPLOAD, subject="debian-12")
    rest.by_path["/api/v1/images/debian-12"] = (200, image_view())
    rest.in_turn[UPLOAD] = [(400, {"detail": refusal})] if refusal else []
    file = tmp_path / "debian-12.raw"
    with file.open("wb") as opened:
        opened.write(bytes(2**20) + b"x" * 4096)
        opened.truncate(2**22)
    assert run("image", "import", str(file), *at(node))[0] == 0
    (_, query, body), *again = rest.uploaded
    assert (query["size"], query["data_bytes"]) == (str(2**22), "4096")
    assert body == (2**20).to_bytes(8) + (4096).to_bytes(8) + b"x" * 4096
    whole = [("data_bytes" in query, body == file.read_bytes()) for _, query, body in again]
    assert whole == [(False, True)] * bool(refusal)
