"""Addresses as text."""

import pytest

from novacron.parsing import address


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [("node-2:1", "node-2", 1), ("[::1]:7400", "::1", 7400), ("/run/pg:65535", "/run/pg", 65535)],
)
def test_an_address_is_split_and_joined_again(text, host, port):
    assert address.split_address(text) == (host, port)
    assert address.split_address(text, default_port=9) == (host, port)
    assert address.join_address(host, port) == text
    assert address.is_address(text)


def test_a_missing_or_malformed_part_is_refused():
    ports = ["a:", "a:0", "a:65536", "a:-1", "a:http", "a:\u0663", "a:" + "9" * 5000]
    for text in ["", ":1", "[]:1", "[::1", "[::1]1", "a]:1", *ports]:
        with pytest.raises(ValueError, match="is not"):
            address.split_address(text, default_port=9)


def test_the_port_may_be_left_out_only_where_there_is_a_default():
    for text, host in [("a", "a"), ("[::1]", "::1"), ("::1:7400", "::1:7400")]:
        assert not address.is_address(text)
        assert address.split_address(text, default_port=9) == (host, 9)
        assert address.host_of(text) == host
    assert address.join_address("::1", None) == "[::1]"


def test_a_listener_on_a_wildcard_is_dialled_on_loopback():
    hosts = ["0.0.0.0", "::", "192.0.2.1"]
    assert [address.is_wildcard(host) for host in hosts] == [True, True, False]
    assert [address.connectable_host(host) for host in hosts] == ["127.0.0.1", "::1", "192.0.2.1"]


def test_a_name_that_looks_like_loopback_is_not_loopback():
    for host in ["localhost", "127.8.0.1", "::1%lo", "0:0::1", "::ffff:127.0.0.1"]:
        assert address.is_loopback(host)
    for host in ["127.example.org", "127.0.0.1%.example.org", "0.0.0.0", "::", "192.0.2.1", ""]:
        assert not address.is_loopback(host)
