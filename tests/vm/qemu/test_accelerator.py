"""Which accelerator is chosen, and the reason people are given."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from novacron.vm.qemu import accelerator
from novacron.vm.qemu.accelerator import Accelerator, choose, parse_probe_output, probe
from novacron.vm.qemu.launcher import Launcher


async def test_this_host_gets_an_answer_with_a_reason(launcher: Launcher) -> None:
    found = await probe("auto", launcher)
    assert found.name in {"kvm", "tcg"}
    assert "KVM" in found.why or "/dev/kvm" in found.why
    assert await launcher.children() == []


async def test_what_the_operator_chose_is_taken(launcher: Launcher) -> None:
    assert (await probe("kvm", launcher)).name == "kvm"
    assert (await probe("tcg", launcher)).why == "vm.accelerator is tcg"


def test_only_a_kvm_as_fast_as_a_processor_is_taken() -> None:
    assert parse_probe_output("microseconds: 40\n").name == "kvm"
    slow = parse_probe_output("microseconds: 40000\n")
    assert slow.name == "tcg"
    assert "too slow" in slow.why


@pytest.mark.parametrize(("mode", "group", "remedy"), [(0o660, 4, "usermod"), (0o600, 0, "chgrp")])
def test_a_missing_right_is_named(
    monkeypatch: pytest.MonkeyPatch, mode: int, group: int, remedy: str
) -> None:
    status = os.stat_result((0o020000 | mode, 0, 0, 1, 0, group, 0, 0, 0, 0))
    monkeypatch.setattr(accelerator.os, "stat", lambda _: status)
    found = parse_probe_output("open: Permission denied\n")
    assert found.name == "tcg"
    assert remedy in found.why


def test_a_kvm_that_fails_is_quoted() -> None:
    assert (
        "create: Device or resource busy"
        in parse_probe_output("create: Device or resource busy\n").why
    )
    assert "no output" in parse_probe_output("").why


async def test_a_device_that_only_the_launcher_may_open_is_tested(
    launcher: Launcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(accelerator, "KVM_DEVICE", os.devnull)
    monkeypatch.setattr(os, "access", lambda *_, **__: False)  # as under DevicePolicy=closed
    assert "does not exist" not in (await probe("auto", launcher)).why


KVM, EMULATION = Accelerator("kvm", "works"), Accelerator("tcg", "no device")


@pytest.mark.parametrize(
    ("has_worked", "expects_kvm", "booting", "failures", "expected"),
    [
        (False, False, False, 0, KVM),
        (True, False, True, 40, KVM),
        (False, True, True, 40, KVM),
        (True, True, False, 2, KVM),
        (True, False, True, 1000, EMULATION._replace(lost=True)),
        (True, True, False, 40, EMULATION._replace(lost=True)),
        (False, False, True, 1, EMULATION),
        (False, True, False, 1, EMULATION),
    ],
)
async def test_a_host_that_should_have_kvm_waits_for_it_and_knows_when_it_is_lost(
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    has_worked: bool,
    expects_kvm: bool,
    booting: bool,
    failures: int,
    expected: Accelerator,
) -> None:
    monkeypatch.setattr(accelerator, "probe", AsyncMock(side_effect=[EMULATION] * failures + [KVM]))
    monkeypatch.setattr(accelerator, "_expects_kvm", AsyncMock(return_value=expects_kvm))
    monkeypatch.setattr(accelerator, "_host_is_booting", lambda: booting)
    marker = tmp_path / "kvm-worked"
    if has_worked:
        marker.touch()
    assert await choose("auto", AsyncMock(), marker) == expected
    assert marker.exists() == (has_worked or expected == KVM)


async def test_emulation_that_the_operator_chose_is_no_loss(tmp_path: Path) -> None:
    (tmp_path / "kvm-worked").touch()
    assert not (await choose("tcg", AsyncMock(), tmp_path / "kvm-worked")).lost


async def test_a_node_that_is_no_system_service_does_not_wait_for_a_first_kvm(
    launcher: Launcher, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(accelerator, "probe", AsyncMock(side_effect=[EMULATION, KVM]))
    monkeypatch.setattr(accelerator, "_host_is_booting", lambda: True)
    monkeypatch.setattr(trio.Path, "read_text", AsyncMock(return_value="flags : vmx"))
    assert await choose("auto", launcher, tmp_path / "kvm-worked") == EMULATION
