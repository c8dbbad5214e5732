"""The version, in every file that states it. `make version ARGS=0.4.0-dev` begins the next one.

X.Y.Z is a release, and has a record in ``surfaces/``. The work towards it is X.Y.Z-dev, so that no
build with another surface can pass for the release.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASE = re.compile(r"\d+\.\d+\.\d+")
SUFFIX = "-dev"
"""Python's packaging, semantic versioning and `configs/debian/version` all sort it first."""
_VERSION = rf"{RELEASE.pattern}(?:{SUFFIX})?"

SOURCE = "novacron/__init__.py"
PLACES = {
    SOURCE: '__version__ = "',
    "pyproject.toml": '\nversion = "',
    "integrations/ansible/galaxy.yml": "\nversion: ",
    "integrations/ansible/README.md": "novacron-cluster-",
    "docs/guide/ansible.md": "novacron(?:-cluster-|.cluster:)",
}
"""What stands before the version in each file. The provider and the packages read it from these."""
NOTES = {
    "docs/reference/release-notes.md": "\n## {}\n",
    "docs/guide/upgrade.md": "any earlier release to {}.",
    "integrations/ansible/CHANGELOG.md": "\n## {}\n",
}
"""What a person must have written before a release."""


class ReleaseError(Exception):
    pass


def _pattern(file: str) -> re.Pattern[str]:
    return re.compile(f"({PLACES[file]})({_VERSION})")


def stated(root: Path, file: str = SOURCE) -> set[str]:
    return {found[2] for found in _pattern(file).finditer((root / file).read_text())}


def write(root: Path, version: str) -> None:
    for file in PLACES:
        text = (root / file).read_text()
        if (changed := _pattern(file).sub(rf"\g<1>{version}", text)) != text:
            (root / file).write_text(changed)


def numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.removesuffix(SUFFIX).split(".")))


def record_path(root: Path, release: str) -> Path:
    return root / f"tests/compat/surfaces/{release}.json"


def newest_release(root: Path) -> str:
    """The records of 0.1.0 and 0.2.0 are named after their commits."""
    names = [path.stem for path in record_path(root, "any").parent.iterdir()]
    return max(filter(RELEASE.fullmatch, names), key=numbers, default="0.2.0")


def next_version(root: Path) -> str:
    major, minor, _ = numbers(newest_release(root))
    return f"{major}.{minor + 1}.0{SUFFIX}"


def missing_notes(root: Path, release: str) -> Iterator[str]:
    for file, text in NOTES.items():
        if text.format(release) not in (root / file).read_text():
            yield f'{file} lacks "{text.format(release).strip()}"'


def begin(root: Path, version: str) -> None:
    if not re.fullmatch(RELEASE.pattern + SUFFIX, version):
        raise ReleaseError(
            f"{version} is not like {next_version(root)}. Only `make release` drops the suffix."
        )
    if numbers(version) <= numbers(newest := newest_release(root)):
        raise ReleaseError(f"{newest} is released. Choose a later version: {next_version(root)}.")
    write(root, version)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make version", description=__doc__)
    parser.add_argument(
        "version", nargs="?", default=next_version(ROOT), help="default: %(default)s"
    )
    version = parser.parse_args().version
    try:
        begin(ROOT, version)
    except ReleaseError as error:
        sys.exit(str(error))
    print(f"The version is now {version}.")


if __name__ == "__main__":
    main()
