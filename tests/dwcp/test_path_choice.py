"""Which path carries data, and what the operator is told if it is not the intended one."""

import pytest

from novacron.dwcp.path_choice import fallback_warning, usable
from novacron.network.paths import Path

FIRST = Path("first", "192.0.2.10", "192.0.2.11", True)
SECOND = Path("second", "10.0.1.10", "10.0.1.11", True)
NAMED = Path("first", "node-a", "node-b", True)
DATA = "10.0.1.0/24"


def down(path):
    return path._replace(is_up=False)


@pytest.mark.parametrize(
    ("paths", "network", "used", "why"),
    [
        ((FIRST,), "", "first", ""),
        ((FIRST, SECOND), "", "first", ""),
        ((FIRST, SECOND), DATA, "second", ""),
        ((FIRST, SECOND), "192.0.2.0/24", "first", ""),
        ((FIRST, SECOND), "0.0.0.0/0", "first", ""),
        ((down(FIRST), SECOND), DATA, "second", ""),
        ((down(FIRST), SECOND), "", "second", "the first is down"),
        ((FIRST, down(SECOND)), DATA, "first", f"the data network {DATA} is down"),
        ((FIRST,), DATA, "first", "do not both have an address"),
        ((FIRST, SECOND), "2001:db8::/64", "first", "do not both have an address"),
        ((FIRST, SECOND._replace(remote_host="10.0.2.11")), DATA, "first", "do not both have"),
        ((NAMED, SECOND), DATA, "second", ""),
        ((NAMED, SECOND), "192.0.2.0/24", "first", ""),
    ],
)
def test_the_path_in_the_data_network_is_used_and_any_other_is_explained(paths, network, used, why):
    assert usable(paths, network)[0].name == used
    warning = fallback_warning("node-b", paths, network, used)
    assert why in warning
    assert bool(warning) == bool(why)


def test_a_link_that_is_about_to_move_warns_only_if_the_path_has_refused_it():
    assert fallback_warning("node-b", (FIRST, SECOND), DATA, "first") == ""
    assert fallback_warning("node-b", (FIRST, SECOND), DATA, "first", "lost").endswith(": lost")


def test_no_path_is_usable_while_both_are_down():
    assert usable((down(FIRST), down(SECOND)), DATA) == []
