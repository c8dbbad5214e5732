"""What a node or the tests need of the machine is installed, or named."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.prerequisites import unavailable
from tests.waiting import DEADLINE

INSTALL = "-q install -y -o DPkg::Lock::Timeout=600 --no-install-recommends"


class Machine:
    """A path with stand-ins for every command that the script looks for, and an unprivileged user."""

    def __init__(self, folder: Path, script: Path) -> None:
        self.folder, self.script = folder, script
        names = re.findall(r"^  ([a-z0-9_-]+):[a-z0-9-]+", script.read_text(), re.MULTILINE)
        assert "cc" in names
        for name in (*names, "python3"):
            self.command(name, ":")
        for name in ("cat", "env", "mktemp", "rm"):
            (folder / name).symlink_to(str(shutil.which(name)))
        self.command("id", "echo 1000")
        self.command("ldconfig", "echo libzstd.so.1 liblz4.so.1")
        self.command("apt-get", f'echo "$@" >>{folder}/calls')
        self.offers_all_but("")

    def command(self, name: str, script: str) -> None:
        (self.folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.folder / name).chmod(0o755)

    def offers_all_but(self, package: str) -> None:
        self.command("apt-cache", f'for n; do [ $n = "{package}" ] || echo "Package: $n"; done')

    def lacks(self, *names: str) -> None:
        for name in names:
            (self.folder / name).unlink()

    @property
    def calls(self) -> list[str]:
        path = self.folder / "calls"
        return path.read_text().splitlines() if path.exists() else []

    def run(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["/bin/bash", str(self.script), *arguments],
            env={"PATH": str(self.folder), **environment},
            capture_output=True,
            text=True,
            timeout=DEADLINE,
        )


@pytest.fixture
def machine(repository: Path, tmp_path: Path) -> Machine:
    if not any(Path("/usr/lib/postgresql").glob("*/bin/postgres")):
        unavailable("the script looks for PostgreSQL outside the path, and it is not installed")
    return Machine(tmp_path, repository / "tests/install-packages")


@pytest.fixture
def as_root(machine: Machine) -> Machine:
    machine.command("id", "echo 0")
    return machine


def test_it_says_nothing_when_nothing_is_missing(machine: Machine) -> None:
    done = machine.run()
    assert (done.returncode, done.stdout, done.stderr, machine.calls) == (0, "", "", [])


@pytest.mark.parametrize("sudo", ["missing", "refuses", "forbidden"])
def test_without_privileges_it_names_the_missing_package_and_goes_on(
    machine: Machine, sudo: str
) -> None:
    machine.lacks("etcd")
    if sudo != "missing":
        machine.command("sudo", "exit 1" if sudo == "refuses" else 'exec "$@"')
    done = machine.run(**({"SUDO": ""} if sudo == "forbidden" else {}))
    assert (done.returncode, machine.calls) == (0, [])
    assert "missing: etcd-server." in done.stderr


def test_what_ci_or_an_argument_asks_for_may_not_stay_missing(machine: Machine) -> None:
    assert machine.run("no-such-command:wanted").returncode == 1
    machine.lacks("etcd")
    assert machine.run(CI="true").returncode == 1


def test_it_says_so_before_it_uses_sudo(machine: Machine) -> None:
    machine.lacks("etcd")
    machine.command("sudo", 'echo sudo was called; [ "$1" = true ] || exec "$@"')
    done = machine.run()
    assert done.returncode == 0, done.stderr
    said, called = done.stdout.splitlines()
    assert re.fullmatch("Installing with sudo .*: etcd-server", said)
    assert called == "sudo was called"
    assert machine.calls == ["-q update", f"{INSTALL} etcd-server"]


@pytest.mark.parametrize(
    ("arguments", "packages"),
    [
        ((), "gcc qemu-utils liblz4-1 python3-venv python3-dev etcd-server"),
        (("--run",), "gcc qemu-utils liblz4-1 python3-venv python3-dev"),
        (
            ("--run", "etcd:etcd-server"),
            "etcd-server gcc qemu-utils liblz4-1 python3-venv python3-dev",
        ),
        (("--only", "git:git", "no-such-command:wanted"), "wanted"),
    ],
)
def test_as_root_it_installs_exactly_what_is_missing(
    as_root: Machine, arguments: tuple[str, ...], packages: str
) -> None:
    as_root.lacks("cc", "qemu-img", "python3", "etcd")
    as_root.command("ldconfig", "echo libzstd.so.1")
    done = as_root.run(*arguments)
    assert done.returncode == 0, done.stderr
    assert as_root.calls == ["-q update", f"{INSTALL} {packages}"]


def test_a_compiler_or_python_that_the_caller_chose_is_not_replaced(as_root: Machine) -> None:
    as_root.lacks("cc", "python3")
    assert as_root.run("--run", CC="clang", PYTHON="python3.99").returncode == 0
    assert as_root.calls == []


def test_a_package_that_apt_does_not_know_holds_up_no_other(as_root: Machine) -> None:
    as_root.lacks("etcd", "serf")
    as_root.offers_all_but("serf")
    done = as_root.run()
    assert done.returncode == 0
    assert as_root.calls[-1] == f"{INSTALL} etcd-server"
    assert "missing: serf." in done.stderr


def test_it_waits_for_another_checkout_that_installs(as_root: Machine) -> None:
    as_root.lacks("etcd")
    as_root.command("flock", f'echo flock "$1" >>{as_root.folder}/calls')
    assert as_root.run().returncode == 0
    assert as_root.calls[:2] == ["flock 9", "-q update"]


def test_a_failed_installation_shows_what_the_package_tool_said(as_root: Machine) -> None:
    as_root.lacks("etcd")
    as_root.command("apt-get", "echo the mirror is away; exit 100")
    done = as_root.run()
    assert done.returncode == 1
    assert "the mirror is away" in done.stderr


def test_an_argument_that_names_no_package_is_refused(machine: Machine) -> None:
    assert machine.run("--runn").returncode == 2
