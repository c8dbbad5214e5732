"""Makes the checkout a release: sets its version, and records in ``surfaces/`` what it offers.

Every later change is compared with that record. Two nodes are used twice, because only what both runs
agree on can be promised.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.compat import version
from tests.compat.answers import answers
from tests.compat.commands import examples
from tests.compat.members import Members, common
from tests.compat.release import changes_since, fixed_by_release
from tests.compat.version import ReleaseError
from tests.compat.vms.answers import vm_answers

_WIDTH = 100


def written(value: Any, indent: int = 0) -> str:
    """JSON with each object on one line if it fits there: a change shows as the line it concerns."""
    text = json.dumps(value, ensure_ascii=False)
    if not isinstance(value, dict) or indent + len(text) <= _WIDTH:
        return text
    members = [
        f"{' ' * (indent + 1)}{json.dumps(name, ensure_ascii=False)}: {written(inner, indent + 1)}"
        for name, inner in value.items()
    ]
    return "{\n" + ",\n".join(members) + "\n" + " " * indent + "}"


def _answers() -> dict[str, Members]:
    with tempfile.TemporaryDirectory() as directory:
        return answers(Path(directory))


def _agreed(ask: Callable[[], dict[str, Members]]) -> dict[str, Any]:
    found = common(ask(), ask())
    return {name: {"members": members} for name, members in found.items()}


def _observed() -> dict[str, Any]:
    return {"example": examples(), "answer": _agreed(_answers), "VM answer": _agreed(vm_answers)}


def _refuse_unfit(root: Path, name: str, *, replace: bool) -> None:
    if not version.RELEASE.fullmatch(name):
        raise ReleaseError(f"{name} is not a release's version, such as 1.2.0.")
    begin = f"Run `make version ARGS={version.next_version(root)}`"
    if version.numbers(name) < version.numbers(newest := version.newest_release(root)):
        raise ReleaseError(f"{newest} is released. Choose a later version than {name}.")
    tags = ["git", "tag", "--list", name, f"v{name}"]
    if tag := subprocess.check_output(tags, cwd=root, text=True).split():
        raise ReleaseError(f"{name} is published: it has the tag {tag[0]}. {begin}.")
    if name == newest and not replace:
        raise ReleaseError(f"{name} is recorded. {begin}, or add --replace if nobody has it yet.")
    if missing := [*version.missing_notes(root, name)]:
        raise ReleaseError(f"Write the notes first: {'; '.join(missing)}.")


def release(
    root: Path,
    name: str,
    fixed: Callable[[], dict[str, Any]],
    observed: Callable[[], dict[str, Any]],
    *,
    replace: bool = False,
) -> None:
    _refuse_unfit(root, name, replace=replace)
    now, path = fixed(), version.record_path(root, name)
    text = written({"release": name, **now, **observed()})
    if path.exists():
        changed = changes_since(root, name, now)
        print(f"Replacing the record of {name}. Changes: {len(changed)}", *changed, sep="\n  ")
    path.write_text(text + "\n", encoding="utf-8")
    version.write(root, name)
    print(f"Recorded {name}. Commit it, and tag that commit v{name} when you publish it.")


def main() -> None:
    parser = argparse.ArgumentParser(prog="make release", description=__doc__)
    parser.add_argument("version", help="such as 1.2.0")
    parser.add_argument("--replace", action="store_true", help="a release that nobody has yet")
    args = parser.parse_args()
    try:
        release(version.ROOT, args.version, fixed_by_release, _observed, replace=args.replace)
    except ReleaseError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
