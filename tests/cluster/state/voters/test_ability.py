"""Why a node cannot vote is said in words that tell what to do."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from novacron.cluster.state.voters.eligibility import EligibilityProbe


def abilities(address: str, *names: str) -> EligibilityProbe:
    material = SimpleNamespace(names=names)
    security: Any = SimpleNamespace(certificates=SimpleNamespace(material=material))
    return EligibilityProbe(security, address, 0)


def test_a_node_with_an_address_and_a_certificate_for_it_can_vote() -> None:
    found = abilities("127.0.0.1:7401", "localhost", "127.0.0.1").check()
    assert found.why_not == ""
    assert found.url.startswith("https://127.0.0.1:")
    assert found.version.startswith("3.")


@pytest.mark.parametrize(
    ("address", "says"),
    [
        ("0.0.0.0", "set network.advertise_address"),
        ("::", "set network.advertise_address"),
        ("::1", "the node certificate does not include the advertised address ::1"),
        (
            "[2001:db8::7]:7401",
            "the node certificate does not include the advertised address 2001:db8::7",
        ),
        ("node-a.example:7401", "set network.advertise_address"),
        ("127.0.0.2", "the node certificate does not include the advertised address 127.0.0.2"),
        ("192.0.2.7:7401", "cannot listen on the advertised address 192.0.2.7"),
    ],
)
def test_what_is_in_the_way_is_said(address: str, says: str) -> None:
    found = abilities(address, "127.0.0.1", "192.0.2.7").check()
    assert says in found.why_not
    assert found.url == ""


def test_without_etcd_the_package_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    found = abilities("127.0.0.1", "127.0.0.1").check()
    assert "apt-get install etcd-server" in found.why_not
    assert cast(str, found.version) == ""
