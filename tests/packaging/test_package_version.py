"""The versions that the packages and the provider get, and the order in which apt sees them."""

from __future__ import annotations

import itertools
import shutil
import subprocess
from pathlib import Path

import pytest

from novacron import __version__
from tests.compat import version
from tests.prerequisites import unavailable

RELEASED = (
    "0.1.0+20261227.092033~deb12",
    "0.2.0+deb12.20261230.140218",
    "0.2.0+deb13.20270104.154621",
)


def output(directory: Path, *command: str) -> str:
    return subprocess.check_output(command, cwd=directory, text=True).strip()


def checkout_of(name: str, directory: Path) -> Path:
    for file in (*version.PLACES, "configs/debian/version", "integrations/opentofu/Makefile"):
        (directory / name / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(version.ROOT / file, directory / name / file)
    version.write(directory / name, name)
    return directory / name


def package_version(checkout: Path, built: str) -> str:
    return output(
        checkout, "bash", "-c", f'. configs/debian/version; echo "$release+deb12.{built}"'
    )


def test_apt_prefers_each_version_to_later_builds_of_the_one_before(tmp_path: Path) -> None:
    if not shutil.which("dpkg"):
        unavailable("dpkg is missing")
    ordered = [
        *RELEASED,
        package_version(version.ROOT, "20270103.000000"),
        package_version(checkout_of("99.0.0-dev", tmp_path), "20270102.000000"),
        package_version(checkout_of("99.0.0", tmp_path), "20270101.000000"),
    ]
    assert ordered[3].startswith(__version__.removesuffix(version.SUFFIX))
    for older, newer in itertools.pairwise(ordered):
        subprocess.run(["dpkg", "--compare-versions", older, "lt", newer], check=True)


@pytest.mark.parametrize("name", ["7.9.0", "7.9.0-dev"])
def test_the_provider_has_the_version_without_a_suffix(tmp_path: Path, name: str) -> None:
    folder = checkout_of(name, tmp_path) / "integrations/opentofu"
    show = "--eval=show: ; @echo $(VERSION)"
    assert output(folder, "make", "--no-print-directory", show, "show") == "7.9.0"
