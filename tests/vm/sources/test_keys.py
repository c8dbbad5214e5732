"""Destinations and keys as people give them."""

from __future__ import annotations

import pytest

from bench.lab.netns import run
from novacron.vm.errors import VmInvalidError
from novacron.vm.sources import destinations, keys


@pytest.mark.parametrize(
    ("text", "destination"),
    [
        (" PVE1 ", ("root", "pve1", 22)),
        ("Admin@old.example:2222", ("Admin", "old.example", 2222)),
        ("ann@corp@192.0.2.1", ("ann@corp", "192.0.2.1", 22)),
        ("qemu+ssh://root@kvm/system", ("root", "kvm", 22)),
        ("root@[2001:db8::1]:23", ("root", "2001:db8::1", 23)),
        ("2001:db8::1", ("root", "2001:db8::1", 22)),
    ],
)
def test_destinations_are_read(text, destination):
    assert destinations.parse_destination(text) == destination


@pytest.mark.parametrize(
    "text",
    ["", "@old", "-oProxyCommand=x", "-l@old", "a b", "old:0", "old:70000", "old:x", "a;b", "%h"],
)
def test_what_is_no_destination_is_refused(text):
    with pytest.raises(VmInvalidError):
        destinations.parse_destination(text)


@pytest.mark.parametrize("options", [("-t", "ed25519"), ("-t", "ecdsa", "-m", "PEM")])
def test_a_key_from_a_windows_editor_is_read(tmp_path, options):
    run(["ssh-keygen", "-q", *options, "-N", "", "-C", "", "-f", str(tmp_path / "key")])
    text = "\ufeff" + (tmp_path / "key").read_text().replace("\n", "\r\n").strip()
    assert (
        keys.public_key(keys.read_private_key(text)) == (tmp_path / "key.pub").read_text().strip()
    )


def test_an_unusable_key_is_explained(tmp_path):
    run(["ssh-keygen", "-qt", "ed25519", "-a", "1", "-N", "phrase", "-f", str(tmp_path / "key")])
    for text, words in (
        ((tmp_path / "key").read_text(), "passphrase"),
        ((tmp_path / "key.pub").read_text(), "public key"),
        ("PuTTY-User-Key-File-3: ssh-rsa", "PuTTY"),
        (keys.generate_key()[:200], "not an Ed25519"),
    ):
        with pytest.raises(VmInvalidError) as raised:
            keys.read_private_key(text)
        assert words in raised.value.why


def test_only_valid_keys_of_the_host_are_found():
    key = keys.public_key(keys.generate_key())
    assert keys.public_keys_in(f"# {key}\n@revoked old {key}\nold ssh-rsa AAAA\n") == []
    assert keys.public_keys_in(f"{key}\n{key} comment") == [key]
