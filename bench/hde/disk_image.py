"""Generate an ext4 image and a second version with some files changed."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.harness import BenchError
from bench.processes import find_program

_FIXED_TIMESTAMP = "1750000000"
"""Used for all timestamps, so that the images are reproducible."""
_UUID = "6f2d3c1e-58a4-4b0e-9a57-3d1f0c9b7e42"
_BLOCK_BYTES = 4096
_FILL_SHARE = 0.6
_CHANGED_SHARE = 0.06
"""Share of files rewritten; half as many are deleted, and as many added as deleted."""
_FILES_PER_FOLDER = 100
_TIMEOUT_SECONDS = 120.0


def write_images(first: Path, second: Path, size: int, content: Iterator[bytes], seed: int) -> str:
    """Write two versions of an ext4 image of *size* bytes, and return a summary of the changes.

    The second is a copy modified in place, so unchanged files keep their offsets.

    Raises:
      BenchError: e2fsprogs is missing or failed.
    """
    make, change = find_program("mke2fs", "e2fsprogs"), find_program("debugfs", "e2fsprogs")
    rng = random.Random(f"image {seed}")
    with tempfile.TemporaryDirectory(dir=first.parent) as name:
        folder = Path(name)
        tree = folder / "tree"
        files = _write_files(tree, int(size * _FILL_SHARE), rng, content)
        options = ["-q", "-F", "-t", "ext4", "-b", str(_BLOCK_BYTES), "-U", _UUID]
        # A journal would be a large part of the smallest image.
        options += ["-O", "^has_journal", "-E", f"hash_seed={_UUID},root_owner=0:0"]
        _run_command([make, *options, "-d", str(tree), str(first), str(size // _BLOCK_BYTES)])
        shutil.copyfile(first, second)
        script, note = _build_change_script(folder, files, rng, content)
        (folder / "script").write_text(script)
        output = _run_command([change, "-w", "-f", str(folder / "script"), str(second)])
    # debugfs echoes its commands and prints errors on the lines in between.
    failed = [
        line for line in output.splitlines() if line and not line.startswith(("debugfs", "All"))
    ]
    failed = [line for line in failed if "Allocated inode" not in line]
    if failed:
        raise BenchError(f"debugfs could not change the image: {failed[0]}")
    return note


def _write_files(
    tree: Path, total: int, rng: random.Random, content: Iterator[bytes]
) -> list[tuple[str, int]]:
    """Fill *tree* with files of *total* bytes, and return their relative paths and sizes."""
    made: list[tuple[str, int]] = []
    most = max(2 * _BLOCK_BYTES, min(1 << 20, total // 16))
    while total > 0:
        size = min(total, int(_BLOCK_BYTES * (most / _BLOCK_BYTES) ** rng.random()))
        name = f"folder{len(made) // _FILES_PER_FOLDER}/file{len(made)}"
        path = tree / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(_read_bytes(content, size))
        os.utime(path, (int(_FIXED_TIMESTAMP), int(_FIXED_TIMESTAMP)))
        made.append((name, size))
        total -= size
    return made


def _build_change_script(
    folder: Path, files: Sequence[tuple[str, int]], rng: random.Random, content: Iterator[bytes]
) -> tuple[str, str]:
    """Return a debugfs script that changes some files, and a summary of the changes."""
    count = max(1, round(len(files) * _CHANGED_SHARE))
    half = max(1, count // 2)
    chosen = rng.sample(files, min(len(files), count + half))
    lines = [f"rm /{name}" for name, _ in chosen]
    written = 0
    for number, (name, size) in enumerate(
        chosen[:count] + [("added", s) for _, s in chosen[count:]]
    ):
        place = f"added{number}" if name == "added" else name
        fresh = folder / f"fresh{number}"
        fresh.write_bytes(_read_bytes(content, size))
        os.utime(fresh, (int(_FIXED_TIMESTAMP), int(_FIXED_TIMESTAMP)))
        parent, _, base = place.rpartition("/")
        lines += [f"cd /{parent}", f"write {fresh} {base}"]
        written += size
    gone = len(chosen) - count
    note = (
        f"{count} of {len(files)} files changed, {gone} deleted, {gone} added: "
        f"{written / (1 << 20):.1f} MiB written"
    )
    return "\n".join(lines) + "\n", note


def _read_bytes(content: Iterator[bytes], size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        data += next(content)
    return bytes(data[:size])


def _run_command(command: Sequence[str]) -> str:
    variables = os.environ | {"E2FSPROGS_FAKE_TIME": _FIXED_TIMESTAMP, "DEBUGFS_PAGER": "cat"}
    try:
        result = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=True,
            env=variables,
            stdin=subprocess.DEVNULL,
        )
    except subprocess.TimeoutExpired as exc:
        raise BenchError(f"{command[0]} timed out after {_TIMEOUT_SECONDS:.0f} s") from exc
    except subprocess.CalledProcessError as exc:
        raise BenchError(f"{command[0]} failed: {exc.stderr.strip()}") from exc
    return result.stdout + result.stderr
