"""A source's keys, as people give them and as ssh needs them.

Bad input raises VmInvalidError, whose words never repeat a secret.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
import subprocess
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from novacron.pacing import stalls
from novacron.vm.cloud_init.ssh_keys import as_openssh_lines
from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.errors import VmInvalidError
from novacron.vm.sources import known_hosts
from novacron.vm.sources.destinations import check_destination
from novacron.vm.sources.errors import SourceLoginError, SourceUnreachableError
from novacron.vm.sources.model import Kind
from novacron.vm.sources.programs import running

SCAN_SECONDS = 15
MAX_KEY_CHARACTERS: Final = 64 * 1024
KEY_TYPES: Final = (
    "ssh-ed25519",
    *(f"ecdsa-sha2-nistp{bits}" for bits in (256, 384, 521)),
    "ssh-rsa",
)
"""Best first."""
_PUBLIC_KEY: Final = re.compile(rf"(?<!\S)({'|'.join(KEY_TYPES)})[ \t]+([A-Za-z0-9+/]+=*)")
_FINGERPRINT: Final = re.compile(r"(?i)(?:^|SHA256:)([a-z0-9+/]{43})=?(?!\S)")
_PrivateKey = ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | rsa.RSAPrivateKey


def authorized_keys_path(kind: Kind, user: str) -> str:
    """Return the file at the source that must list the public key."""
    if kind == "esxi":
        return f"/etc/ssh/keys-{user}/authorized_keys"
    return f"{'/root' if user == 'root' else f'~{user}'}/.ssh/authorized_keys"


def generate_key() -> str:
    """Return a new private key. It is ECDSA, because ESXi accepts no Ed25519."""
    return _as_openssh(ec.generate_private_key(ec.SECP256R1()))


def read_private_key(text: str) -> str:
    """Return a private key, given in OpenSSH's or a PEM format, as ssh reads it."""
    return _as_openssh(_load(text))


def public_key(private_key: str) -> str:
    """Return the line for ``authorized_keys``, without a comment."""
    public = _load(private_key).public_key()
    return public.public_bytes(
        serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH
    ).decode()


def _as_openssh(key: _PrivateKey) -> str:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.OpenSSH,
        serialization.NoEncryption(),
    ).decode()


def _load(text: str) -> _PrivateKey:
    lines = text[:MAX_KEY_CHARACTERS].lstrip("\ufeff").strip().splitlines()
    data = "".join(f"{line.strip()}\n" for line in lines).encode(errors="replace")
    why = "it is not an Ed25519, ECDSA or RSA private key"
    try:
        if b"BEGIN OPENSSH" in data:
            key: object = serialization.load_ssh_private_key(data, None)
        else:
            key = serialization.load_pem_private_key(data, None)
        if isinstance(key, _PrivateKey):
            return key
    except (ValueError, TypeError, UnsupportedAlgorithm) as exc:
        if re.search("(?i)password|bcrypt", str(exc)):
            why = "it has a passphrase"
        elif data.startswith(b"PuTTY-User-Key-File"):
            why = "it is in PuTTY's format"
        elif _PUBLIC_KEY.search(text) or b"PUBLIC KEY" in data:
            why = "it is a public key, such as a .pub file"
    raise VmInvalidError(
        "cannot use the SSH key",
        why=why,
        remedy="give a private key without a passphrase, in OpenSSH's format, or give none to have one generated",
    )


def public_keys_in(text: str) -> list[str]:
    """Return the well-formed keys that lines begin with, as in a .pub file, best first."""
    found = {}
    for line in text.split("\n"):
        if key := _PUBLIC_KEY.match(line):
            with contextlib.suppress(ValueError, UnsupportedAlgorithm):
                base64.b64decode(key[2])
                serialization.load_ssh_public_key(key[0].encode())
                found[f"{key[1]} {key[2]}"] = KEY_TYPES.index(key[1])
    return sorted(found, key=found.__getitem__)


def wanted_fingerprints(given: str, host: str, port: int) -> set[str]:
    """Return the keys that *given* allows a host: by fingerprints, public keys or known_hosts."""
    what, text = "cannot use the SSH host key", read_text(given, "use the SSH host key")
    if known_hosts.is_known_hosts(text):
        text = "\n".join(known_hosts.trusted_keys(text, host, port, what))
        why = f"known_hosts has no valid Ed25519, ECDSA or RSA key for {host}"
    else:
        text, why = as_openssh_lines(text), "it is neither a SHA256 fingerprint nor a public key"
    wanted = {fingerprint(key) for key in public_keys_in(text)}
    for line in text.split("\n"):
        if not (line.startswith("#") or _PUBLIC_KEY.search(line)):  # A comment vouches for nothing.
            wanted |= {f"SHA256:{digest}" for digest in _FINGERPRINT.findall(line)}
    if not wanted:
        remedy = f"on {host}, run `ssh-keygen -lf` on one of the files /etc/ssh/ssh_host_*_key.pub"
        raise VmInvalidError(what, why=why, remedy=remedy)
    return wanted


def fingerprint(key: str) -> str:
    """Return a public key's fingerprint, as ``ssh-keygen -l`` shows it."""
    digest = hashlib.sha256(base64.b64decode(key.split()[1])).digest()
    return f"SHA256:{base64.b64encode(digest).decode().rstrip('=')}"


async def scan_host_keys(host: str, port: int) -> list[str]:
    """Return the keys that a server presents, best first. Nothing vouches for them yet."""
    check_destination("root", host, port)
    options = ["-T", str(SCAN_SECONDS), "-p", str(port), "-t", "ed25519,ecdsa,rsa"]
    output = b""
    with stalls.move_on_after(3 * SCAN_SECONDS):
        async with running(
            ["ssh-keyscan", *options, "--", host], stderr=subprocess.DEVNULL
        ) as scan:
            while len(output) < MAX_KEY_CHARACTERS and (piece := await scan.receive()):
                output += piece
    if keys := public_keys_in(re.sub(r"(?m)^[^#\s]+ ", "", output.decode(errors="replace"))):
        return keys
    raise SourceUnreachableError(
        f"cannot get the SSH host key of {host}",
        why=f"no SSH server responds on port {port}",
        remedy="check the name and the port, that SSH is enabled there, and the firewalls on the way",
    )


async def pin_host_key(host: str, port: int, given: str) -> str:
    """Return the server's key that *given* names, as :func:`wanted_fingerprints` reads it.

    Raises SourceLoginError if the server presents no such key.
    """
    wanted = wanted_fingerprints(given, host, port)
    presented = await scan_host_keys(host, port)
    for key in presented:
        if fingerprint(key) in wanted:
            return key
    raise SourceLoginError(
        f"{host} does not have the given SSH host key",
        why=f"it presents {', '.join(map(fingerprint, presented[:4]))}",
        remedy="check the address, and read the fingerprint again on the source's own console",
    )
