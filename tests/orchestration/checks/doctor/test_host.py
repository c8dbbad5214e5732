"""Huge pages, clock and shutdown, on hosts that are laid out in a directory."""

from pathlib import Path

import pytest

from novacron._native import clock
from novacron.environment.host_files import HostFiles as Host
from novacron.errors import NativeError
from novacron.orchestration.checks.doctor import host as checks


@pytest.fixture
def host(tmp_path):
    return Host(str(tmp_path))


def place(host, path):
    found = Path(host.path(path))
    found.parent.mkdir(parents=True, exist_ok=True)
    return found


@pytest.mark.parametrize(
    ("choices", "ptrace_scope", "code"),
    [
        ("always madvise [never]", None, "huge_pages.off"),
        ("always [madvise] never", None, ""),
        ("[always] madvise never", "1\n", ""),
        ("always [madvise] never", "2\n", "huge_pages.shared"),
        (None, None, "huge_pages.unsupported"),
    ],
)
async def test_huge_pages(host, choices, ptrace_scope, code):
    if choices:
        place(host, checks.HUGE_PAGES).write_text(choices)
    if ptrace_scope:
        place(host, checks.PTRACE_SCOPE).write_text(ptrace_scope)
    assert (await checks.check_huge_pages(host)).code == code


@pytest.mark.parametrize(("synchronised", "code"), [(True, ""), (False, "clock.unsynchronised")])
async def test_clock(host, monkeypatch, synchronised, code):
    monkeypatch.setattr(clock, "read", lambda: clock.Clock(synchronised, 0, 0, 0, 0))
    assert (await checks.check_clock_synchronised(host)).code == code


async def test_a_container_may_hide_the_clocks_state(host, monkeypatch):
    def refused():
        raise NativeError("cannot read the kernel's clock state")

    monkeypatch.setattr(clock, "read", refused)
    assert (await checks.check_clock_synchronised(host)).status == "skipped"


@pytest.mark.parametrize(
    ("groups", "unit"),
    [
        ("0::/system.slice/novacron.service\n", "novacron.service"),
        ("4:cpu:/\n0::/machine.slice/a/system.slice/novacron.service\n", "novacron.service"),
        ("0::/system.slice/ssh.service\n", None),
        ("0::/user.slice/user-1000.slice/session-1.scope\n", None),
    ],
)
def test_the_nodes_unit(host, groups, unit):
    place(host, "/proc/self/cgroup").write_text(groups)
    assert checks.own_unit(host) == unit


async def test_guests_are_shut_down_only_while_the_units_are_active(host):
    assert (await checks.check_shutdown(host, None)).status == "skipped"
    for unit in checks.SHUTDOWN_UNITS:
        found = await checks.check_shutdown(host, "novacron.service")
        assert found.code == "shutdown.inactive"
        assert unit in found.commands[0]
        place(host, f"/run/systemd/units/invocation:{unit}").symlink_to("0123abcd")
    assert (await checks.check_shutdown(host, "novacron.service")).status == "ok"


@pytest.mark.parametrize("unit", checks.SHUTDOWN_UNITS)
def test_systemd_marks_these_units_because_they_run_a_command(repository, unit):
    assert "\nExecStart=" in (repository / "configs" / "systemd" / unit).read_text()
