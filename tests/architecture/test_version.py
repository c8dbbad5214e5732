"""One version names one surface and one set of formats. tests/compat/README.md says what to do."""

from __future__ import annotations

import copy
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.architecture.tree import ROOT
from tests.compat import formats, record, version
from tests.compat.release import faults, fixed_by_release


@pytest.fixture(scope="module")
def offered() -> dict[str, Any]:
    return fixed_by_release()


def test_nothing_has_changed_without_the_version(offered: dict[str, Any]) -> None:
    if found := faults(ROOT, offered):
        pytest.fail("\n".join(found), pytrace=False)


def git(root: Path, *arguments: str) -> None:
    person = ("-c", "user.name=Ada", "-c", "user.email=ada@example.org")
    subprocess.run(["git", *person, *arguments], cwd=root, check=True, capture_output=True)


def write_notes(root: Path, release: str) -> None:
    for file, text in version.NOTES.items():
        (root / file).parent.mkdir(parents=True, exist_ok=True)
        (root / file).write_text(text.format(release))


@pytest.fixture
def released(tmp_path: Path, offered: dict[str, Any]) -> Path:
    """A checkout in which today's code has just been released as 7.9.0."""
    for file in version.PLACES:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    write_notes(tmp_path, "7.9.0")
    version.write(tmp_path, "7.9.0")
    version.record_path(tmp_path, "7.9.0").parent.mkdir(parents=True)
    version.record_path(tmp_path, "7.9.0").write_text(json.dumps(offered))
    git(tmp_path, "init")
    return tmp_path


def changed(offered: dict[str, Any], *path: str) -> dict[str, Any]:
    """With another value at *path*, or another name in the list there."""
    inner = whole = offered | {path[0]: copy.deepcopy(offered[path[0]])}
    for name in path[:-1]:
        inner = inner[name]
    value = inner.get(path[-1])
    inner[path[-1]] = [*value, "other"] if isinstance(value, list) else "other"
    return whole


@pytest.mark.parametrize(
    "path",
    [
        ("command", "novacron vm list", "option", "--colour"),
        ("key", "vm.colour"),
        ("route", "GET /api/v1/colours"),
        ("message", "novacron.v1.Colour"),
        ("code",),
        ("format", "novacron/vm/versions.py", "SPEC_VERSION"),
        ("format", "native/launcher/launcher.h", "LAUNCHER_VERSION"),
        ("format", formats.SQL_SCHEMA, "schema"),
        ("format", "novacron/vm/backups/manifest.py", "FORMAT"),
        ("model", "novacron.vm.spec.Vm"),
    ],
    ids=" ".join,
)
def test_a_change_fails_until_the_next_version_is_begun(
    released: Path, offered: dict[str, Any], path: tuple[str, ...]
) -> None:
    assert faults(released, offered) == []
    now = changed(offered, *path)
    _, change, remedy = faults(released, now)
    assert change.startswith(" > ".join(path))
    assert "make version ARGS=7.10.0-dev" in remedy
    version.begin(released, "7.10.0-dev")
    assert faults(released, now) == []


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("novacron/a.py", "FORMAT: Final = {}"),
        ("novacron/a.py", '_MAGIC = b"NCSLOT0{}"'),
        ("novacron/a.py", 'class Store:\n    SCHEMA: ClassVar[str] = "CREATE TABLE t{}"'),
        ("novacron/a.py", '_SCHEMA = f"CREATE TABLE t{} {{KEY}}"'),
        ("novacron/a.py", 'write(path, {{"version": {}}})'),
        ("native/launcher/a.h", "#define LAUNCHER_VERSION {}"),
        ("guest/reader/a.h", "enum {{\n    PROTOCOL_VERSION = {},\n}};"),
        (formats.SQL_SCHEMA, "CREATE TABLE t{};"),
    ],
)
def test_each_kind_of_format_marker_is_found(tmp_path: Path, file: str, text: str) -> None:
    def markers(number: int) -> dict[str, Any]:
        for path, content in (formats.SQL_SCHEMA, ""), (file, text.format(number)):
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path).write_text(content)
        return formats.markers(tmp_path)[file]

    assert markers(1) != markers(2)


@pytest.mark.parametrize("file", [file for file in version.PLACES if file != version.SOURCE])
def test_a_file_with_another_version_fails(
    released: Path, offered: dict[str, Any], file: str
) -> None:
    (released / file).write_text((released / file).read_text().replace("7.9.0", "7.8.0"))
    assert faults(released, offered) == [f"{file} states 7.8.0 instead of 7.9.0"]


@pytest.mark.parametrize("name", ["7.10.0", "7.8.0", "7.9.0-dev"])
def test_a_version_that_was_only_typed_in_fails(
    released: Path, offered: dict[str, Any], name: str
) -> None:
    version.write(released, name)
    [fault] = faults(released, offered)
    assert fault.startswith(f"{name} is not")
    with pytest.raises(version.ReleaseError):
        version.begin(released, name)


def test_a_release_needs_its_notes_and_then_passes(released: Path) -> None:
    now = {"key": {"vm.colour": {}}}
    version.begin(released, "7.10.0-dev")
    with pytest.raises(version.ReleaseError, match=r'release-notes\.md lacks "## 7\.10\.0"'):
        record.release(released, "7.10.0", lambda: now, dict)
    write_notes(released, "7.10.0")
    record.release(released, "7.10.0", lambda: now, dict)
    assert (version.stated(released), faults(released, now)) == ({"7.10.0"}, [])
    with pytest.raises(version.ReleaseError, match=r"7\.10\.0 is released"):
        record.release(released, "7.9.0", lambda: now, dict, replace=True)


def test_a_record_is_replaced_only_on_request_and_never_once_tagged(
    released: Path, offered: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    now = changed(offered, "key", "vm.colour")
    with pytest.raises(version.ReleaseError, match="--replace"):
        record.release(released, "7.9.0", lambda: now, dict)
    assert faults(released, offered) == []

    record.release(released, "7.9.0", lambda: now, dict, replace=True)
    assert "key > vm.colour is new" in capsys.readouterr().out
    assert faults(released, now) == []

    git(released, "commit", "--allow-empty", "--message=Release")
    git(released, "tag", "v7.9.0")
    with pytest.raises(version.ReleaseError, match=r"the tag v7\.9\.0"):
        record.release(released, "7.9.0", lambda: offered, dict, replace=True)
    assert faults(released, now) == []
