"""Which of an operator's certificate files are accepted, and what is said about the others."""

from __future__ import annotations

import codecs
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from novacron.security.errors import CertificateError
from novacron.security.pki import api_certificate_files
from novacron.security.pki.api_certificate import covers
from novacron.security.pki.api_certificate_files import LoadedCertificate
from tests.security.issuing import DAY, der, key_pem, pem
from tests.security.own_certificate import NAME, Certbot


@pytest.fixture
def certbot(tmp_path: Path) -> Certbot:
    made = Certbot(tmp_path)
    made.issue()
    return made


def load(certbot: Certbot, previous: LoadedCertificate | None = None) -> LoadedCertificate:
    return api_certificate_files.load(certbot.chain, certbot.key, time.time(), previous)


def refusal(certbot: Certbot, previous: LoadedCertificate | None = None) -> CertificateError:
    with pytest.raises(CertificateError) as caught:
        load(certbot, previous)
    return caught.value


@pytest.mark.parametrize("kind", ["rsa", "ec"])
def test_keys_in_openssls_traditional_format_are_accepted(certbot: Certbot, kind: str) -> None:
    key = (
        rsa.generate_private_key(65537, 2048)
        if kind == "rsa"
        else ec.generate_private_key(ec.SECP384R1())
    )
    leaf = certbot.issue("VMS.example.org", "*.example.net", key=key)
    layout = serialization.PrivateFormat.TraditionalOpenSSL
    text = key.private_bytes(serialization.Encoding.PEM, layout, serialization.NoEncryption())
    # `openssl ecparam -genkey` begins its file like this.
    parameters = b"-----BEGIN EC PARAMETERS-----\nBgUrgQQAIg==\n-----END EC PARAMETERS-----\n"
    certbot.key.write_bytes(parameters + text)
    loaded = load(certbot)
    assert loaded.chain == [leaf, certbot.intermediate.certificate]
    assert loaded.names == (NAME, "*.example.net")


@pytest.mark.parametrize(
    "rewrite",
    [
        lambda data: codecs.BOM_UTF8 + data.replace(b"\n", b"\r\n"),
        lambda data: data.decode().encode("utf-16"),
        lambda data: b"Bag Attributes\n    friendlyName: caf\xe9\n" + data.rstrip(),
        lambda data: data.replace(b"\n", b"\n\n"),
    ],
    ids=["notepad", "powershell", "pkcs12", "mail"],
)
def test_files_from_other_programs_are_accepted(
    certbot: Certbot, rewrite: Callable[[bytes], bytes]
) -> None:
    before = load(certbot)
    for path in (certbot.chain, certbot.key):
        path.write_bytes(rewrite(path.read_bytes()))
    assert load(certbot).chain == before.chain


def test_one_file_may_hold_the_key_and_the_chain(certbot: Certbot) -> None:
    certbot.chain.write_bytes(certbot.key.read_bytes() + certbot.chain.read_bytes())
    certbot.key = certbot.chain
    assert len(load(certbot).chain) == 2


def private_key(certbot: Certbot):
    return serialization.load_pem_private_key(certbot.key.read_bytes(), None)


def der_key(certbot: Certbot) -> bytes:
    layout = serialization.PrivateFormat.PKCS8
    return private_key(certbot).private_bytes(
        serialization.Encoding.DER, layout, serialization.NoEncryption()
    )


def p7b(certbot: Certbot, form: str = "DER") -> bytes:
    """With the issuer first, which is not the order of DER either."""
    issuer_first = pem(*reversed(x509.load_pem_x509_certificates(certbot.chain.read_bytes())))
    command = ["openssl", "crl2pkcs7", "-nocrl", "-certfile", "/dev/stdin", "-outform", form]
    return subprocess.run(command, input=issuer_first, capture_output=True, check=True).stdout


def pfx(certbot: Certbot, password: bytes = b"") -> bytes:
    files = ["-in", certbot.chain, "-inkey", certbot.key, "-passout", f"pass:{password.decode()}"]
    return subprocess.run(
        ["openssl", "pkcs12", "-export", *files], capture_output=True, check=True
    ).stdout


def request(certbot: Certbot) -> bytes:
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(private_key(certbot), hashes.SHA256()).public_bytes(
        serialization.Encoding.PEM
    )


@pytest.mark.parametrize(
    "convert",
    [p7b, lambda c: p7b(c, "PEM"), lambda c: p7b(c, "PEM").replace(b"PKCS7", b"CERTIFICATE"), pfx],
    ids=["p7b", "p7b-pem", "p7b-from-windows", "pfx"],
)
def test_a_chain_in_a_container_is_read_in_its_order(certbot: Certbot, convert) -> None:
    before = load(certbot)
    certbot.chain.write_bytes(convert(certbot))
    assert load(certbot).chain == before.chain


def test_a_certificate_and_a_key_may_be_der_or_one_pkcs12_file(certbot: Certbot) -> None:
    chain, both = load(certbot).chain, pfx(certbot)
    certbot.key.write_bytes(der_key(certbot))
    certbot.chain.write_bytes(der(chain[0]))
    assert load(certbot).chain == chain[:1]
    certbot.chain.write_bytes(both)
    certbot.key = certbot.chain
    assert load(certbot).chain == chain


def swap(certbot: Certbot) -> None:
    certbot.chain, certbot.key = certbot.key, certbot.chain


def encrypt(certbot: Certbot) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    certbot.issue(key=key)
    certbot.key.write_bytes(key_pem(key, b"passphrase"))


def reverse(certbot: Certbot) -> None:
    leaf = certbot.issue()
    certbot.chain.write_bytes(pem(certbot.intermediate.certificate, leaf))


def damage(path: Path) -> None:
    lines = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join(lines[:1] + lines[2:]))


def make_fifo(certbot: Certbot) -> None:
    certbot.key.unlink()
    os.mkfifo(certbot.key)


FAULTS: dict[str, tuple[Callable[[Certbot], object], str]] = {
    "may be swapped": (swap, "certificate"),
    "has no private key": (lambda c: c.key.write_bytes(c.chain.read_bytes()), "certificate_key"),
    "does not match": (lambda c: c.key.write_bytes(key_pem(c.root.key)), "certificate_key"),
    "encrypted with a passphrase": (encrypt, "certificate_key"),
    "wrong order": (reverse, "certificate"),
    "expired at": (lambda c: c.issue(begins=-2 * DAY, ends=-DAY), "certificate"),
    "not valid before": (lambda c: c.issue(begins=DAY), "certificate"),
    "no DNS name": (lambda c: c.issue(hosts=[]), "certificate"),
    "serverAuth": (
        lambda c: c.issue(usages=[x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH]),
        "certificate",
    ),
    "key too small": (lambda c: c.issue(key=rsa.generate_private_key(65537, 1024)), "certificate"),
    "TLS 1.3 does not work": (
        lambda c: c.issue(key=ec.generate_private_key(ec.SECP256K1())),
        "certificate",
    ),
    "not in the format PEM": (lambda c: c.chain.write_bytes(b"<html>"), "certificate"),
    "PKCS #12 file (.pfx, .p12) has a password": (
        lambda c: c.chain.write_bytes(pfx(c, b"secret")),
        "certificate",
    ),
    "PKCS #7 file (.p7b) is damaged": (lambda c: c.chain.write_bytes(p7b(c)[:-40]), "certificate"),
    "signing request (CSR)": (lambda c: c.chain.write_bytes(request(c)), "certificate"),
    "so the two files may be swapped": (lambda c: c.chain.write_bytes(der_key(c)), "certificate"),
    "in the file is damaged": (lambda c: damage(c.chain), "certificate"),
    "private key is damaged": (lambda c: damage(c.key), "certificate_key"),
    "empty or incomplete": (lambda c: c.key.write_bytes(b""), "certificate_key"),
    "is a symbolic link to": (lambda c: c.chain.resolve().unlink(), "certificate"),
    "not a regular file": (make_fifo, "certificate_key"),
}


@pytest.mark.parametrize("cause", FAULTS)
def test_an_unusable_file_is_refused_with_its_cause_and_key(certbot: Certbot, cause: str) -> None:
    spoil, key = FAULTS[cause]
    spoil(certbot)
    error = refusal(certbot)
    assert cause in error.why
    assert error.key == f"api.{key}"


def test_der_that_ends_with_a_dash_is_not_taken_for_incomplete_pem(certbot: Certbot) -> None:
    certbot.chain.write_bytes(der(certbot.root.certificate)[:-9] + b"-")
    assert "not in the format PEM" in refusal(certbot).why


def test_a_renewed_chain_is_refused_wherever_it_is_cut_off(certbot: Certbot) -> None:
    previous = load(certbot)
    assert load(certbot, previous) is previous
    certbot.issue()
    whole = certbot.chain.read_bytes().rstrip()
    for length in range(len(whole)):
        certbot.chain.write_bytes(whole[:length])
        why = refusal(certbot, previous).why
        assert "incomplete" in why or "lacks the intermediate" in why, length


def test_a_file_that_the_node_may_not_read_names_the_user_and_the_sandbox(
    certbot: Certbot, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(path: str, flags: int) -> int:
        raise PermissionError(13, "Permission denied")

    def why(path: str) -> str:
        certbot.chain = Path(path)
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", deny)  # No file mode stops root, who may run the tests.
            error = refusal(certbot)
        assert "/etc/novacron/" in error.remedy
        return error.why

    monkeypatch.delenv("STATE_DIRECTORY", raising=False)
    plain = f"Permission denied for the node's user (uid {os.geteuid()})"
    assert why("/root/fullchain.pem") == plain
    monkeypatch.setenv("STATE_DIRECTORY", "/var/lib/novacron")
    assert "novacron.service hides /root" in why("/root/fullchain.pem")
    assert why("/etc/letsencrypt/live/vms/fullchain.pem") == plain


def test_a_wildcard_covers_exactly_one_label() -> None:
    names = ["*.example.org", "example.net"]
    asked = ["a.example.org", "A.Example.ORG.", "example.net", "example.org", "a.b.example.org", ""]
    assert [name for name in asked if covers(names, name)] == asked[:3]
