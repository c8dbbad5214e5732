"""The array of the SAN tests behaves like one: paths fail and return, and reservations hold.

Its name keeps it out of ``make test-lab``, since its packages bring daemons: ``make test-release``.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from novacron.units import MIB
from tests.lab.guest.commands import run
from tests.lab.guest.iscsi import PATHS, San, open_san


@pytest.fixture(scope="module")
def san() -> Iterator[San]:
    with open_san(64 * MIB) as san:
        yield san


def test_a_write_arrives_on_whichever_path_is_left(san: San) -> None:
    san.a.cut(0)
    assert san.a.write(0, b"second")
    assert san.read(0, 6) == b"second"
    san.a.mend(0)
    san.a.log_out(1)
    assert san.a.write(0, b"first")
    assert san.read(0, 5) == b"first"
    san.a.log_in(1)


def test_only_registered_sessions_write(san: San) -> None:
    out = "sg_persist", "-n", "-d", str(san.a.paths()[0]), "--out"
    run(*out, "--register-ignore", "-S", "a")
    run(*out, "--reserve", "-K", "a", "-T", "5")
    assert san.keys() == [0xA]
    assert [san.a.write(0, b"a", path) for path in PATHS] == [True, False]
    assert not san.b.write(0, b"b")
    assert san.read(0, 1) == b"a"

    san.reset()
    assert san.keys() == []
    assert san.b.write(0, b"b")
    assert san.read(0, 1) == b"b"


def test_the_lun_grows(san: San) -> None:
    san.target.grow(128 * MIB)
    assert f"{128 * MIB} bytes" in run("sg_readcap", str(san.a.paths()[0]))
