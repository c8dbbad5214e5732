"""Values as people write them mean the same in files, variables and options."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from novacron.config import load
from novacron.config.errors import ConfigInvalidError
from novacron.config.keys import all_keys


@pytest.mark.parametrize(
    ("key", "text", "value"),
    [
        ("cache.ttl", "60s", 60.0),
        ("cache.ttl", "5m", 300.0),
        ("cache.ttl", "1h 30m", 5400.0),
        ("cache.redis.timeout", "250ms", 0.25),
        ("boot.start_timeout.cache", "2m", 120.0),
        ("database.postgresql.retry_for", "0s", 0.0),
        ("security.certificate_days", "60d", 60),
        ("cache.max_bytes", "64MiB", 64 * 1024**2),
        ("cache.max_bytes", "100M", 100 * 1024**2),
        ("cache.max_bytes", "1.5 GB", 3 * 1024**3 // 2),
        ("dwcp.amst.limit_bps", "10M", 10_000_000),
        ("dwcp.amst.limit_bps", "800Mbit", 100_000_000),
        ("system.log_level", "INFO", "info"),
        ("system.log_file", "yes", True),
        ("api.tls", "Off", "off"),
        ("api.tls", "yes", "on"),
        ("api.port", "7400", 7400),
        ("network.seeds", "a:1, b:2", ("a:1", "b:2")),
        ("system.data_dir", "$PLACE/node", "/srv/node"),
        ("system.data_dir", "${PLACE}/node", "/srv/node"),
        ("system.data_dir", "~/node", "/srv/me/node"),
        ("security.master_key", "file:~/key", "file:/srv/me/key"),
        ("security.master_key", "env:PLACE", "env:PLACE"),
    ],
)
def test_a_value_as_people_write_it(
    key: str, text: str, value: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PLACE", "/srv")
    monkeypatch.setenv("HOME", "/srv/me")
    tree: Any = text
    for name in reversed(key.split(".")):
        tree = {name: tree}
    file = tmp_path / "node.yaml"
    file.write_text(json.dumps(tree))
    variable = "NOVACRON_" + key.upper().replace(".", "__")
    for loaded in (
        load([file], environ={}),
        load(environ={variable: text}),
        # Docker's env files keep quotes, and those that Windows has written a carriage return.
        load(environ={variable: f'"{text}"\r'}),
        load(overrides={key: text}, environ={}),
    ):
        found = loaded.value(key)
        assert (found, type(found)) == (value, type(value))


@pytest.mark.parametrize(
    ("text", "seeds"),
    [
        ("[2001:db8::1]:7401,[2001:db8::2]:7401", ("[2001:db8::1]:7401", "[2001:db8::2]:7401")),
        ("[2001:db8::1]:7401", ("[2001:db8::1]:7401",)),
        ("[a:1, [2001:db8::2]:2]", ("a:1", "[2001:db8::2]:2")),
        ("[[2001:db8::1]:7401, a:1]", ("[2001:db8::1]:7401", "a:1")),
        ("[a:1, b:2]", ("a:1", "b:2")),
        ("[a:1]", ("a:1",)),
        ('"a:1","b:2"', ("a:1", "b:2")),
        ("a:1,b:2\r\n", ("a:1", "b:2")),
    ],
)
def test_brackets_are_of_the_list_or_of_an_address(text: str, seeds: tuple[str, ...]) -> None:
    assert load(environ={"NOVACRON_NETWORK__SEEDS": text}).settings.network.seeds == seeds


@pytest.mark.parametrize("url", ["http://127.0.0.1:2379", "http://[::1]:2379", "https://etcd:2379"])
def test_one_url_in_brackets_is_a_list(url: str) -> None:
    loaded = load(overrides={"dwcp.ass.endpoints": f"[{url}]"}, environ={})
    assert loaded.settings.dwcp.ass.endpoints == (url,)


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/srv/$NOWHERE/node", "unset variable NOWHERE"),
        ("/srv/\r/node", "control character"),
    ],
)
def test_a_path_that_nobody_means_is_refused(
    path: str, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NOWHERE", raising=False)
    for key, value in {"system.data_dir": path, "dwcp.amst.directories": (path,)}.items():
        with pytest.raises(ConfigInvalidError, match=message):
            load(overrides={key: value}, environ={})


def test_every_number_with_a_unit_in_its_name_or_meaning_takes_it() -> None:
    for key in all_keys().values():
        kind = (key.shape.item or key.shape).kind
        if key.path[-1].endswith("_bytes"):
            assert kind == "bytes", key.name
        if key.path[-1].endswith("_days"):
            assert kind == "days", key.name
        if key.shape.base == "float" and key.meaning.startswith("Seconds"):
            assert kind == "seconds", key.name
