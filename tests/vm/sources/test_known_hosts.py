"""A known_hosts file means here what it means to ssh."""

import random
import subprocess

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.sources import keys

A, B, C = (keys.public_key(keys.generate_key()) for _ in range(3))
PATTERNS = (
    *("kvm1", "KVM1", "kvm2", "kvm?", "kvm*", "*", "*.example.org", "kvm1.example.org", "kvm[12]"),
    *("[kvm1]:2222", "[kvm1]:22", "[kvm*]:2222", "[*]:*", "192.0.2.1", "192.0.2.*", "2001:db8::1"),
    "[2001:db8::1]:2222",
)
ADDRESSES = [
    (host, port)
    for host in ("kvm1", "kvm2", "kvm1.example.org", "192.0.2.1", "2001:db8::1")
    for port in (22, 2222)
]


def trusted(text, host="kvm1", port=22):
    return keys.wanted_fingerprints(text, host, port)


def ssh_keygen(*words):
    return subprocess.run(
        ["ssh-keygen", *words], capture_output=True, text=True, check=False
    ).stdout


def trusted_by_ssh(path, host, port):
    def lines(name):
        return [one.split() for one in ssh_keygen("-q", "-F", name, "-f", path).splitlines()]

    found = lines(host if port == 22 else f"[{host}]:{port}")
    if port != 22 and all(words[0].startswith("@") for words in found):
        found += lines(host)  # ssh -v calls this "checking without port identifier".
    revoked = {words[3] for words in found if words[0] == "@revoked"}
    listed = {words[2] for words in found if not words[0].startswith("@")}
    return {keys.fingerprint(f"type {key}") for key in listed - revoked}


@pytest.mark.parametrize("seed", range(6))
def test_the_lines_that_count_are_those_that_ssh_keygen_finds(tmp_path, seed):
    draw, path = random.Random(seed), tmp_path / "known_hosts"
    some = [keys.public_key(keys.generate_key()) for _ in range(6)]
    lines = []
    for _ in range(14):
        names = (draw.choice(["", "", "", "!"]) + one for one in draw.sample(PATTERNS, 3))
        start = draw.choice(["", "", "", "", "  ", "# ", "@revoked ", "@cert-authority "])
        lines.append(
            f"{start}{','.join([*names][: draw.randint(1, 3)])}\t{draw.choice(some)} a b\n"
        )
    path.write_text("".join(lines))
    if seed % 2:
        ssh_keygen("-H", "-f", path)
        assert "|1|" in path.read_text()
    outcomes = []
    for host, port in ADDRESSES:
        try:
            found = trusted(path.read_text(), host, port)
        except VmInvalidError:
            found = set()
        assert found == trusted_by_ssh(path, host, port), (host, port)
        outcomes.append(found)
    assert any(outcomes)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (f"kvm2 {A}", "no key for kvm1"),
        (f"[kvm1]:2222 {A}", "no key for kvm1"),
        (f"kvm*,!kvm1 {A}", "no key for kvm1"),
        (f"@unknown kvm1 {A}", "no key for kvm1"),
        (f"|1|broken {A}", "no key for kvm1"),
        (f"kvm2 {A} a\u2028kvm1 {B}", "no key for kvm1"),
        (f"kvm2 {A}\n{B}\n{keys.fingerprint(C)}", "no key for kvm1"),
        (f"kvm1 {A}\n@revoked * {A}", "revoked"),
        (f"@cert-authority * {A}", "certificate authority"),
        ("kvm1 ssh-dss AAAAB3NzaC1kc3M=", "no valid Ed25519"),
        (f"# kvm1 {A}\n# {keys.fingerprint(A)}", "neither"),
    ],
    ids=range(11),
)
def test_a_file_that_trusts_no_key_for_the_host_is_refused_with_the_cause(text, why):
    with pytest.raises(VmInvalidError) as raised:
        trusted(text)
    assert why in raised.value.why


def test_only_the_key_itself_is_trusted_and_not_what_a_comment_names():
    for text in (f"\ufeffkvm1 {A} {keys.fingerprint(B)}\r\n", f"{A} {keys.fingerprint(B)} {C}"):
        assert trusted(text) == {keys.fingerprint(A)}


def test_a_key_in_the_form_of_rfc_4716_is_read(tmp_path):
    (path := tmp_path / "host.pub").write_text(f"{A} root@kvm1\n")
    exported = ssh_keygen("-e", "-f", path)
    assert "BEGIN SSH2" in exported
    assert trusted(exported.replace("\n", "\r\n")) == {keys.fingerprint(A)}
