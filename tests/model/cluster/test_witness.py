"""The witness and the check of the writes tell the innocent consoles from the guilty ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from novacron.vm.qemu.command_line import CONSOLE_LOG
from tests.model.cluster.protection import check_writes
from tests.model.cluster.witness import Boot, Witness


class Consoles:
    def __init__(self, root: Path, witness: Witness) -> None:
        self._root, self._witness = root, witness

    def say(
        self, host: str, boot: int, *numbers: int, mark: str = "#", stamp: int = 0
    ) -> list[Boot]:
        console = self._root / f"node-{host}/vm/run/db" / CONSOLE_LOG
        console.parent.mkdir(parents=True, exist_ok=True)
        with console.open("a") as file:
            file.writelines(f"{mark}{number:08x} {boot:08x} {stamp:08x}\n" for number in numbers)
        return self._witness.boots()["db"]


@pytest.fixture
def consoles(tmp_path: Path) -> Iterator[Consoles]:
    with closing(Witness({name: tmp_path / name for name in ("node-a", "node-b")})) as witness:
        consoles = Consoles(tmp_path, witness)
        consoles.say("a", 1, 1, 2, 3)
        yield consoles


def test_a_migration_copies_the_console_and_stays_one_boot(consoles: Consoles) -> None:
    [boot] = consoles.say("b", 1, 1, 2, 3, 4)
    assert (boot.first_host, boot.host, boot.number, boot.shut_down) == (
        "node-a",
        "node-b",
        4,
        False,
    )
    assert consoles.say("b", 1, 4, mark=".")[0].shut_down


def test_a_boot_has_a_host_for_each_migration(consoles: Consoles) -> None:
    consoles.say("b", 1, 1, 2, 3, 4, 5)
    [boot] = consoles.say("a", 1, 4, 5, 6)
    assert boot.hosts == ["node-a", "node-b", "node-a"]


def test_both_ends_of_a_migration_going_on_are_two_writers(consoles: Consoles) -> None:
    consoles.say("b", 1, 4, stamp=1)
    with pytest.raises(AssertionError, match="two writers"):
        consoles.say("a", 1, 4, stamp=2)


def test_an_old_boot_that_writes_after_a_failover_is_a_second_writer(consoles: Consoles) -> None:
    consoles.say("b", 2, 4)
    with pytest.raises(AssertionError, match="two writers"):
        consoles.say("a", 1, 4)


def test_a_guest_that_finds_another_identity_reports_two_writers(consoles: Consoles) -> None:
    with pytest.raises(AssertionError, match="two writers"):
        consoles.say("a", 1, 4, mark="!")


def test_only_a_failover_to_a_replica_may_lose_writes_and_only_those_after_its_round(
    consoles: Consoles,
) -> None:
    boots = consoles.say("b", 2, 3)
    check_writes("db", boots, floor=2)
    for floor in None, 3:
        with pytest.raises(AssertionError, match="lost write"):
            check_writes("db", boots, floor)
