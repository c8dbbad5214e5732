"""The apt repository, as apt itself reads it."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "configs/debian/repository"
KEY = "ops@example.org"

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, ("gpg", "apt-get", "dpkg-scanpackages"))),
    reason="needs apt, gnupg and dpkg-dev",
)


def run(*command: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture(autouse=True)
def keyring(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    monkeypatch.setenv("GNUPGHOME", str(tmp_path_factory.mktemp("gpg")))
    run(
        "gpg", "--batch", "--passphrase=", "--quick-generate-key", KEY, "ed25519"
    ).check_returncode()
    yield
    run("gpgconf", "--kill", "all")


def package(directory: Path, version: str, name: str = "novacron") -> Path:
    control = directory / version / "DEBIAN/control"
    control.parent.mkdir(parents=True)
    os.chmod(control.parent, 0o755)
    architecture = "all" if name in ("novacron-file-reader", "novacron-test-guest") else "amd64"
    control.write_text(f"Package: {name}\nVersion: {version}\nArchitecture: {architecture}\n")
    run("dpkg-deb", "--build", directory / version).check_returncode()
    return directory / f"{version}.deb"


def offered_versions(repository: Path, suite: str, name: str = "novacron") -> list[str]:
    """Newest first, to an apt that knows only this repository and its key."""
    state = repository.with_name("apt")
    shutil.rmtree(state, ignore_errors=True)
    (state / "lists/partial").mkdir(parents=True)
    (state / "sources.list").write_text(
        f"deb [arch=amd64 signed-by={repository}/novacron.asc] file:{repository} {suite} main\n"
    )
    settings = (
        *(f"Dir::Etc::SourceList={state}/sources.list", f"Dir::Etc::SourceParts={state}/none"),
        *(f"Dir::State={state}", f"Dir::Cache={state}", "Dir::State::status=/dev/null"),
        "APT::Sandbox::User=root",
    )
    options = [f"--option={one}" for one in settings]
    run("apt-get", *options, "update")
    listed = run("apt-cache", *options, "madison", name).stdout
    return [line.split("|")[1].strip() for line in listed.splitlines()]


def test_each_suite_offers_its_packages_until_the_index_is_changed(tmp_path: Path) -> None:
    repository = tmp_path / "repository"
    old, new, next_debian = "0.1.0+1~deb12", "0.2.0+deb12.1", "0.2.0+deb13.1"
    for versions in [old], [new, next_debian]:
        run(
            SCRIPT, KEY, repository, *(package(tmp_path, one) for one in versions)
        ).check_returncode()
    assert offered_versions(repository, "bookworm") == [new, old]
    assert offered_versions(repository, "trixie") == [next_debian]
    assert "PRIVATE" not in (repository / "novacron.asc").read_text()

    signed = repository / "dists/trixie/InRelease"
    signed.write_text(signed.read_text().replace("Label: NovaCron", "Label: Other"))
    assert offered_versions(repository, "trixie") == []


@pytest.mark.parametrize(
    "name", ["novacron-client", "novacron-file-reader", "novacron-opentofu", "novacron-test-guest"]
)
def test_both_suites_offer_a_package_that_serves_both(tmp_path: Path, name: str) -> None:
    repository = tmp_path / "repository"
    run(SCRIPT, KEY, repository, package(tmp_path, "0.2.0+1", name)).check_returncode()
    for suite in "bookworm", "trixie":
        assert offered_versions(repository, suite, name) == ["0.2.0+1"]


@pytest.mark.parametrize(
    ("key", "version"),
    [("", "1+deb12"), ("nobody@example.org", "1+deb12"), (KEY, "1+deb11"), (KEY, "1")],
)
def test_a_wrong_key_or_package_changes_nothing(tmp_path: Path, key: str, version: str) -> None:
    done = run(SCRIPT, key, tmp_path / "repository", package(tmp_path, version))
    assert done.returncode == 1
    assert "make repository: " in done.stderr
    assert not (tmp_path / "repository").exists()
