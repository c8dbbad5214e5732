"""Which nodes `novacron nodes` calls older."""

from __future__ import annotations

from novacron.cli.cluster.releases import older_nodes_note


def note(**versions: str | None) -> list[str]:
    return older_nodes_note([{"name": name, "version": one} for name, one in versions.items()])


def test_the_nodes_behind_the_newest_release_are_named() -> None:
    assert note(a="0.9.0", b="0.10.0", c="0.1.0", d=None) == [
        "older than NovaCron 0.10.0: a (0.9.0), c (0.1.0)"
    ]


def test_equal_and_unknown_releases_need_no_note() -> None:
    assert note(a="0.2.0", b="0.2.0", c=None) == note(a=None) == []


def test_a_development_build_is_older_than_its_release() -> None:
    assert note(a="0.4.0-dev", b="0.4.0") == ["older than NovaCron 0.4.0: a (0.4.0-dev)"]
    assert note(a="0.4.0-dev", b="0.3.0") == ["older than NovaCron 0.4.0-dev: b (0.3.0)"]
