"""Public keys as people save and paste them."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.cloud_init.ssh_keys import read_ssh_key
from novacron.vm.errors import VmInvalidError


def _made(path: Path, *kind: str) -> tuple[str, str]:
    subprocess.run(
        ["ssh-keygen", "-q", "-t", *kind, "-N", "", "-C", "me@here", "-f", path], check=True
    )
    return path.read_text(), path.with_suffix(".pub").read_text().strip()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, str]:
    return _made(tmp_path_factory.mktemp("keys") / "id", "rsa", "-b", "2048")


@pytest.fixture(scope="module")
def other(tmp_path_factory: pytest.TempPathFactory) -> str:
    return _made(tmp_path_factory.mktemp("keys") / "id", "ed25519")[1]


def test_keys_are_read_as_they_are_saved(pair: tuple[str, str], other: str) -> None:
    _, key = pair
    bare = key.rsplit(" ", 1)[0]
    for text in (
        key,
        f"\ufeff{key}\r\n",
        f"{key}\n".encode("utf-16"),
        f"# mine\n\n  {key}  \n{key}\n",
    ):
        assert read_ssh_key(text) == (key,)
    assert read_ssh_key(f"{key}\r\n{other}") == (key, other)
    restricted = f'from="10.0.0.0/8",command="echo \\"a b\\"" {other}'
    assert read_ssh_key(f"{restricted}\n{key}") == (restricted, key)
    broken = "\n".join(bare[at : at + 80] for at in range(0, len(bare), 80))
    assert read_ssh_key(broken) == (bare,)
    assert read_ssh_key(f"{broken}\n{other}") == (bare, other)


def test_what_putty_exports_is_read(pair: tuple[str, str], tmp_path: Path) -> None:
    _, key = pair
    (tmp_path / "id.pub").write_text(key)
    text = subprocess.run(
        ["ssh-keygen", "-e", "-f", tmp_path / "id.pub"], check=True, capture_output=True
    ).stdout
    (found,) = read_ssh_key(text)
    assert found.split()[:2] == key.split()[:2]


def test_a_private_key_is_refused_loudly(pair: tuple[str, str]) -> None:
    private, key = pair
    for text in (private, f"{key}\n{private}", "PuTTY-User-Key-File-3: ssh-ed25519\n"):
        with pytest.raises(VmInvalidError, match="PRIVATE key") as caught:
            read_ssh_key(text)
        assert private[50:80] not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "no public key"),
        ("~/.ssh/id.pub", "not a public key"),
        ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO0z", "truncated"),
        ("ssh-rsa AAAAC3NzaC1lZDI1NTE5AAAAAXg=", "corrupt"),
        ("ssh-dss AAAAB3NzaC1kc3MAAAABeA==", "DSA"),
        ("-----BEGIN PUBLIC KEY-----\nMIIB\n-----END PUBLIC KEY-----", "not in OpenSSH format"),
    ],
)
def test_what_is_no_public_key_is_refused(text: str, why: str) -> None:
    with pytest.raises(VmInvalidError, match=why):
        read_ssh_key(text)


@given(st.one_of(st.binary(), st.text(), st.from_regex(r"(ssh-rsa AAAA[a-z/+=]{0,40}\n?)+")))
def test_no_text_breaks_the_reader(text: bytes | str) -> None:
    try:
        keys = read_ssh_key(text)
    except VmInvalidError:
        return
    assert read_ssh_key("\n".join(keys)) == keys


def test_an_rfc_4716_key_may_have_spaces_around_its_lines(other: str) -> None:
    begin, end = (f"---- {word} SSH2 PUBLIC KEY ----" for word in ("BEGIN", "END"))
    lines = (begin, 'Comment: "me@\\', 'here"', other.split()[1], end)
    assert read_ssh_key("".join(f"  {line} \t\r\n" for line in lines)) == (other,)
