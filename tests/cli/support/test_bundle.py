"""``novacron support bundle`` of a node that is down."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest

from novacron.cli.support import bundle
from novacron.cli.support.scrubbing import redact_log_lines, scrub
from novacron.data_directory import DataDirectory

Run = Callable[..., tuple[int, str, str]]


def unpacked(path: Path | str) -> dict[str, str]:
    with tarfile.open(path) as archive:
        return {
            one.name.partition("/")[2]: archive.extractfile(one).read().decode() for one in archive
        }


@pytest.mark.parametrize(
    "text",
    [
        "nct_1_planted0123456789",
        "postgresql://nova:p@planted@db/nova",
        "https://images.example/a.qcow2?Signature=planted",
        "host=db password='a planted one'",
        "{'password': 'planted'}",
        "Authorization: Bearer planted123",
        "pkcs11:object=a?pin-value=planted",
        "-----BEGIN EC PRIVATE KEY-----\nplanted\n-----END EC PRIVATE KEY-----",
    ],
)
def test_secrets_go_and_what_is_around_them_stays(text: str) -> None:
    text = f"before {text} after"
    for found in (
        redact_log_lines(text),
        json.loads(redact_log_lines(json.dumps({"m": text})))["m"],
    ):
        assert "planted" not in found
        assert (found[:7], found[-6:]) == ("before ", " after")


def test_where_a_secret_is_kept_is_no_secret() -> None:
    kept = {"password": "file:/etc/a", "actor": "token:1f", "secret": None}
    assert scrub([{**kept, "user_data": "a"}]) == [{**kept, "user_data": "[redacted]"}]


def test_a_node_that_cannot_boot_has_a_bundle(
    run: Run, data_directory: DataDirectory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(bundle.FILES, "log/novacron.log", 20)
    file, output = tmp_path / "node.yaml", tmp_path / "bundle.tar.gz"
    file.write_text("database: {pasword: planted}\n")
    data_directory.log.mkdir()
    (data_directory.log / "novacron.log").write_bytes(b"password=planted\nthe end \xff\n")
    (data_directory.log / "etcd.log").symlink_to(file)
    command = ("support", "bundle", "-c", str(file), "-o", str(output), "--data-dir")
    assert "no node data" in run(*command, str(tmp_path / "none"))[2]
    assert run(*command, str(data_directory.root))[0] == 0
    assert "File exists" in run(*command, str(data_directory.root))[2]
    files = unpacked(output)
    assert files["log/novacron.log"] == "the end \ufffd\n"
    assert "node.yaml:1" in json.loads(files["manifest.json"])["missing"]["configuration.json"]
    assert "planted" not in str(files)
    assert output.stat().st_mode & 0o777 == 0o600
