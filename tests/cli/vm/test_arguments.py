"""Ports, keys, names and files as people type and save them."""

from __future__ import annotations

import argparse
from pathlib import Path

import pytest

from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    parse_image_name,
    parse_interval,
    parse_name,
    parse_ports,
    parse_ready,
    read_keys,
    read_user_data,
)
from tests.cli.vm.stand_in import port

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtra2tra2tra2tra2tra2tra2tra2tra2tra2tra2tr ann@desk"


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("8080:80", [port(8080, 80)]),
        (" 8080:80, 8443:443 ", [port(8080, 80), port(8443, 443)]),
        ("0.0.0.0:8080:80/tcp", [port(8080, 80, host_address="0.0.0.0")]),
        ("*:8080:80", [port(8080, 80, host_address="0.0.0.0")]),
        ("localhost:8080:80", [port(8080, 80)]),
        ("[::1]:53:53/UDP", [port(53, 53, host_address="::1", protocol="udp")]),
        ("none", []),
    ],
)
def test_published_ports_are_read_as_docker_writes_them(text: str, ports: object) -> None:
    assert parse_ports(text) == ports


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("80", "80:80 for the same port"),
        ("", "HOST:GUEST"),
        ("8080-80", "HOST:GUEST"),
        ("8080:80000", "80000 is not in the range"),
        ("8080:80/sctp", "/tcp or /udp"),
        ("web.example.org:8080:80", "not an IP address"),
    ],
)
def test_a_port_that_is_none_is_answered_with_an_example(text: str, hint: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError) as caught:
        parse_ports(text)
    assert hint in str(caught.value)


def test_names_are_judged_here_with_one_that_would_do() -> None:
    assert parse_name("web-1.example") == "web-1.example"
    with pytest.raises(argparse.ArgumentTypeError, match="for example web-1"):
        parse_name("web_1")
    with pytest.raises(argparse.ArgumentTypeError, match="letters, digits"):
        parse_name("")


def test_a_file_as_an_image_is_told_how_to_import_it() -> None:
    assert parse_image_name("debian-12") == "debian-12"
    with pytest.raises(argparse.ArgumentTypeError, match=r"novacron image import \./a\.qcow2"):
        parse_image_name("./a.qcow2")


def test_ready_is_one_of_three() -> None:
    assert [parse_ready(text) for text in ("started", "Agent", "tcp:22")] == [
        "started",
        "agent",
        "tcp:22",
    ]
    for text in ("22", "tcp:0", "tcp:70000"):
        with pytest.raises(argparse.ArgumentTypeError, match="tcp:PORT"):
            parse_ready(text)


def test_keys_are_read_from_whatever_holds_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    assert read_keys(KEY) == [KEY]
    file = tmp_path / "id.pub"
    for content in (KEY.encode(), f"\ufeff# mine\r\n\r\n{KEY}\r\n".encode("utf-16")):
        file.write_bytes(content)
        assert read_keys("~/id.pub") == [KEY]


def test_of_a_private_key_the_public_one_beside_it_is_taken(tmp_path: Path) -> None:
    private = tmp_path / "id"
    private.write_text("-----BEGIN OPENSSH PRIVATE KEY-----\nsecret\n")
    with pytest.raises(ArgumentError) as caught:
        read_keys(str(private))
    assert "PRIVATE" in caught.value.why
    assert "secret" not in str(caught.value)
    (tmp_path / "id.pub").write_text(KEY)
    assert read_keys(str(private)) == [KEY]


def test_a_file_that_does_not_hold_them_is_named(tmp_path: Path) -> None:
    file = tmp_path / "notes"
    file.write_text("hostname: web\n")
    for read in (read_keys, read_user_data):
        with pytest.raises(ArgumentError) as caught:
            read(str(file))
        assert str(file) in caught.value.what
        assert caught.value.remedy
        with pytest.raises(ArgumentError) as caught:
            read(str(tmp_path / "gone"))
        assert caught.value.why == "no such file"


def test_user_data_are_read_however_they_were_saved(tmp_path: Path) -> None:
    file = tmp_path / "user-data"
    file.write_bytes("#cloud-config\r\nhostname: bücher\r\n".encode("utf-16"))
    assert read_user_data(str(file)) == "#cloud-config\nhostname: bücher\n"


def test_an_interval_has_a_unit_and_limits() -> None:
    typed = ("5m", " 5 Min ", "1h30m", "1s", "7d", "OFF", "0")
    assert [parse_interval(text) for text in typed] == [300, 300, 5400, 1, 604800, 0, 0]
    for text in ("5", "", "400ms", "8d", "-5m", "often"):
        with pytest.raises(argparse.ArgumentTypeError, match="from 1s to 7d"):
            parse_interval(text)
