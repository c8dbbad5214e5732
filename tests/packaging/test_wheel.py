"""The wheel holds everything a node needs, built from nothing but the tracked files."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.architecture.tree import ROOT, files
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = tmp_path_factory.mktemp("source tree")
    for path in files():
        target = source / path
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, target, follow_symlinks=False)
    built = tmp_path_factory.mktemp("wheel")
    command = "-m pip wheel --quiet --no-deps --no-build-isolation --wheel-dir"
    subprocess.run(
        [sys.executable, *command.split(), str(built), "."],
        cwd=source,
        # Whether what is built is fast is nothing to this test, and half a minute to the compiler.
        env={**os.environ, "CFLAGS": "-O0 -g0 -U_FORTIFY_SOURCE"},
        check=True,
        timeout=500,
    )
    [found] = built.glob("novacron-*.whl")
    return found


def test_every_tracked_file_of_the_package_is_in_the_wheel(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        packed = set(archive.namelist())
    tracked = {str(path) for path in files() if path.parts[0] == "novacron"}
    assert not tracked - packed
    assert any(name.startswith("novacron/_native/_nc.") for name in packed)
    assert "novacron/vm/novacron-launcher" in packed
    assert "novacron/vm/novacron-loopback-guard.1.so" in packed
    assert "novacron/vm/novacron-loads" in packed
    assert not [name for name in packed if name.split("/")[0] in {"tests", "bench", "native"}]


def test_the_wheel_holds_the_libraries_of_the_page_with_their_licences(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        packed = {name.partition("/page/vendor/")[2] for name in archive.namelist()}
    assert {"xterm/lib/xterm.mjs", "xterm/LICENSE", "addon-fit/LICENSE"} <= packed
    assert {"uqr/dist/index.mjs", "uqr/LICENSE"} <= packed
    assert {
        "novnc/core/rfb.js",
        "novnc/docs/LICENSE.MPL-2.0",
        "novnc/vendor/pako/LICENSE",
    } <= packed
    assert not [path for path in files() if "vendor" in path.parts]
    assert "://" not in (ROOT / "novacron/api/web/package-lock.json").read_text()


def test_the_wheel_holds_the_pages_that_messages_name(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        packed = {
            name.partition(".data/data/share/doc/novacron/")[2] for name in archive.namelist()
        }
    assert {"docs/runbook/full-disk.md", "docs/guide/audit.md"} <= packed


def test_the_wheel_declares_the_command_and_the_licence(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        [points] = [name for name in archive.namelist() if name.endswith("entry_points.txt")]
        assert "novacron = novacron.cli:main" in archive.read(points).decode()
        assert any(name.endswith("licenses/LICENSE") for name in archive.namelist())


def test_an_installed_wheel_runs_without_the_checkout(wheel: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "site")
    script = (
        "import sys; sys.path.insert(0, sys.argv.pop(1))\n"
        "import novacron.node.composition, novacron._native, novacron.boot.__main__\n"
        "from novacron.cli import main\n"
        "assert novacron.node.composition.__file__.startswith(sys.path[0]), novacron.node.composition.__file__\n"
        "sys.exit(main(['--help']))\n"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-c", script, str(tmp_path / "site")],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "usage" in done.stdout.lower()
