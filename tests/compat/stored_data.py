"""The archives of stored nodes: everything that a crash left, with its times and attributes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.compat.enclosure import run_enclosed
from tests.integration.node_process import REPOSITORY

DATA = Path(__file__).with_name("data")
STORED_VMS = DATA / "vms"
STORED_SITES = DATA / "sites"
STORED_POOLS = DATA / "pools"

_KEPT = ("--numeric-owner", "--xattrs", "--xattrs-include=user.*")


def pack(archive: Path, directory: Path, names: Sequence[str]) -> None:
    """The format keeps times to the nanosecond: by them a transfer knows its file again."""
    options = ("--format=posix", "--owner=0", "--group=0", "--sort=name", *_KEPT)
    # etcd's log is 64 MB long from the start, nearly all of it zeros.
    for log in directory.glob("**/*.wal"):
        content = log.read_bytes()
        log.write_bytes(content.rstrip(b"\0"))
        os.truncate(log, len(content))
    command = [
        "tar",
        "--create",
        "--sparse",
        "--warning=no-file-ignored",
        "--gzip",
        f"--file={archive}",
        f"--directory={directory}",
    ]
    subprocess.run([*command, *options, *names], check=True)


def unpack(archive: Path, directory: Path) -> None:
    # Whoever unpacks it owns it, as a node demands of its secrets.
    options = ("--same-permissions", "--no-same-owner", *_KEPT)
    command = ["tar", "--extract", "--gzip", f"--file={archive}", f"--directory={directory}"]
    subprocess.run([*command, *options], check=True)


def expectations(archive: Path) -> Path:
    """The file that says how the archive was made, and what its own release found in it."""
    return archive.with_name(archive.name.replace(".tar.gz", ".json"))


def run_on(archive: Path, program: str) -> Any:
    """What the module *program* finds in a fresh copy of the archive, with today's code."""
    with tempfile.TemporaryDirectory() as directory:
        unpack(archive, Path(directory))
        expected = str(expectations(archive))
        return json.loads(run_enclosed(Path(directory), program, expected))


def release_name() -> str:
    """The program's argument, or else what git calls this checkout."""
    if len(sys.argv) > 1:
        return sys.argv[1]
    describe = ["git", "describe", "--always", "--tags"]
    return subprocess.check_output(describe, text=True, cwd=REPOSITORY).strip()
