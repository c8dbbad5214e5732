"""``novacron cluster init`` and ``cluster join``, as far as they need no other node."""

from __future__ import annotations

import io
import json
import socket
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.processes import free_port
from novacron.cli import main
from novacron.cli.cluster.join import read_token
from novacron.cluster.trust import addressed_token, host_settings
from novacron.config import cluster_settings, load
from novacron.config.errors import ConfigInvalidError
from novacron.security.errors import JoinTokenError

JOIN_TOKEN = f"ncj_{'0a' * 8}_{'s-_' * 14}x_{'b1' * 32}"
ADDRESSES = ["192.0.2.10:7400", "[2001:db8::1]:7400"], ["192.0.2.10:7401"]
TOKEN = addressed_token.encode(JOIN_TOKEN, "node-b", *ADDRESSES)
WRAPPED = "\r\n".join(textwrap.wrap(TOKEN, 43, break_on_hyphens=False))

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def novacron(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Run:
    (tmp_path / "own.yaml").write_text(f"system: {{data_dir: {tmp_path}/data}}\n")

    def run(*words: str) -> tuple[int, str]:
        status = main([*words, "--config", str(tmp_path / "own.yaml")])
        return status, " ".join("".join(capsys.readouterr()).split())

    return run


def configure(tmp_path: Path, line: str) -> None:
    with (tmp_path / "own.yaml").open("a") as file:
        file.write(f"{line}\n")


@pytest.mark.parametrize(
    "pasted",
    [
        f"\ufeff {TOKEN} \r\n".encode(),
        WRAPPED.encode("utf-16"),
        WRAPPED.encode("utf-16-be"),
        textwrap.indent(WRAPPED, ">\xa0").encode(),
        f'$ novacron cluster add node-b\n\n"{TOKEN}"\nOn node-b, run this'.encode(),
    ],
)
def test_a_token_is_found_as_people_paste_it(
    pasted: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "token").write_bytes(pasted)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(pasted)))
    for source in "-", str(tmp_path / "token"):
        token = read_token(source, addressed_token.parse)
        assert f"{token.token.secret}_{token.token.authority}" == JOIN_TOKEN
        assert (token.node_name, list(token.api_addresses), list(token.seeds)) == (
            "node-b",
            *ADDRESSES,
        )


def test_a_damaged_token_is_refused_and_not_repeated() -> None:
    other = addressed_token.encode(JOIN_TOKEN.replace("0a", "0b"), "node-c", *ADDRESSES)
    damaged = [TOKEN + other]
    # Not the last character, of which base64 leaves bits unused.
    for at in range(len(TOKEN) - 1):
        changed = "1" if TOKEN[at] == "0" else "0"
        damaged += [
            TOKEN[:at],
            TOKEN[:at] + TOKEN[at + 1 :],
            TOKEN[:at] + changed + TOKEN[at + 1 :],
        ]
    for text in damaged:
        with pytest.raises(JoinTokenError) as caught:
            addressed_token.parse(text)
        assert "s-_s-_" not in str(caught.value)


def test_the_settings_are_below_the_operators_and_show_their_source(
    novacron: Run, tmp_path: Path
) -> None:
    stored = tmp_path / "data/cluster-settings.json"
    configure(tmp_path, "api: {listen_address: 0.0.0.0}")
    status, said = novacron("cluster", "init", "--address", "127.0.0.2")
    assert status == 0
    assert "own.yaml:2 sets api.listen_address" in said
    assert "novacron boot --config" in said
    before = stored.read_bytes()
    assert novacron("cluster", "init")[0] == 0
    assert stored.read_bytes() == before

    def explained(key: str) -> tuple[str, str]:
        found = json.loads(novacron("config", "explain", key, "--json")[1])
        return found["value"], Path(found["source"].partition(":")[0]).name

    assert explained("network.advertise_address") == ("127.0.0.2:7401", stored.name)
    assert explained("api.listen_address") == ("0.0.0.0", "own.yaml")

    stored.write_text('{"security": {"master_key": "file:/etc/key"}}')
    with pytest.raises(ConfigInvalidError, match=r"security\.master_key"):
        load([tmp_path / "own.yaml"])
    assert novacron("cluster", "init", "--address", "127.0.0.2")[0] == 0
    assert stored.read_bytes() == before


@pytest.mark.parametrize(("host", "listen"), [("192.0.2.11", "0.0.0.0"), ("2001:db8::11", "::")])
def test_a_node_listens_for_other_hosts(host: str, listen: str) -> None:
    values = host_settings.choose_settings(load(), host, 7401, seeds=["192.0.2.10:7401"])
    assert values["api.listen_address"] == values["network.listen_address"] == listen
    assert load((), values).settings.network.advertise_address.strip("[").startswith(host)


@pytest.mark.parametrize(
    "line",
    [
        "api: {listen_address: 127.0.0.1}",
        "api: {tls: 'off'}",
        "network: {advertise_address: '192.0.2.99:7401'}",
        "network: {seeds: []}",
        "system: {name: other}",
    ],
)
def test_a_conflict_with_the_operators_file_is_named(line: str, tmp_path: Path) -> None:
    configure(tmp_path, line)
    configured = load([tmp_path / "own.yaml"])
    with pytest.raises(host_settings.HostSettingsError, match=r"own\.yaml:1 sets"):
        host_settings.choose_settings(
            configured, "192.0.2.11", 7401, name="node-b", seeds=ADDRESSES[1]
        )


@pytest.mark.parametrize("address", ["0.0.0.0", "127.0.0.1:7401", "node-a", "203.0.113.77", ""])
def test_an_address_that_others_cannot_use_is_refused(
    novacron: Run, tmp_path: Path, address: str
) -> None:
    status, said = novacron("cluster", "init", "--address", address)
    assert status == 1
    assert "ip address" in said
    assert not (tmp_path / "data").exists()


def test_another_init_keeps_the_second_address_unless_it_becomes_the_first(
    novacron: Run, tmp_path: Path
) -> None:
    stored = tmp_path / "data/cluster-settings.json"
    assert novacron("cluster", "init", "--address", "127.0.0.2")[0] == 0
    values = cluster_settings.decode(stored.read_bytes())
    stored.write_bytes(cluster_settings.encode(values | {"network.second_address": "127.0.1.2"}))
    for first, second in (("127.0.0.3", "127.0.1.2"), ("127.0.1.2", None)):
        assert novacron("cluster", "init", "--address", first)[0] == 0
        assert cluster_settings.decode(stored.read_bytes()).get("network.second_address") == second


def test_a_failed_join_leaves_the_settings_as_they_were(novacron: Run, tmp_path: Path) -> None:
    stored = tmp_path / "data/cluster-settings.json"
    with socket.create_server(("127.0.0.1", 0)) as taken, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        nobody = [f"127.0.0.1:{refusing.getsockname()[1]}"]
        (tmp_path / "token").write_text(addressed_token.encode(JOIN_TOKEN, "b", nobody, nobody))
        join = ("cluster", "join", "--token-file", str(tmp_path / "token"), "--set", "api.port=0")
        status, said = novacron(*join, "--set", f"network.port={taken.getsockname()[1]}")
        assert (status, "cannot listen" in said, stored.exists()) == (1, True, False)

        novacron("cluster", "init", "--address", "127.0.0.1")
        before = stored.read_bytes()
        status, said = novacron(*join, "--set", f"network.port={free_port()}")
        assert (status, "cannot reach" in said, stored.read_bytes()) == (1, True, before)
