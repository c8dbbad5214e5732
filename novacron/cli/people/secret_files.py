"""Reads the files with a password or a CA, by which the cluster reaches another service."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Final

from novacron.cli.people.prompts import ask
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import read_file
from novacron.parsing.text import decode
from novacron.system import rights
from novacron.vm.cloud_init.text_files import read_text

_MAX_CA_BYTES: Final = 32768
_DER: Final = b"\x30\x82"
"""Begins a binary certificate, which is what Windows exports unless told otherwise."""


def read_password(name: str, subject: str = "password") -> str:
    """Return the one line of the file *name*, with the spaces around it; for ``-``, ask."""
    if name == "-":
        return ask(subject, hidden=True)
    content = read_file(Path(name).expanduser(), "the password file")
    lines = read_text(content, f"read {name}").strip("\r\n").splitlines()
    if len(lines) != 1:
        raise ArgumentError(
            f"{name} {'has several lines' if lines else 'is empty'}",
            remedy="put only the password into it",
        )
    return lines[0]


def read_certificate(path: Path, owner: str) -> str:
    """Return the CA of *owner* as PEM."""
    try:
        with rights.as_reader(path), path.open("rb") as file:
            content = file.read(_MAX_CA_BYTES + 1)
        if len(content) > _MAX_CA_BYTES:
            raise ValueError("it is larger than 32 KiB")
        if content.startswith(_DER):
            return ssl.DER_cert_to_PEM_cert(content)
        # Bundles have comments in any alphabet, which OpenSSL refuses.
        if not (text := decode(content).encode("ascii", "ignore").decode()):
            raise ValueError("it is empty")
        return text
    except (OSError, ValueError) as exc:
        raise ArgumentError(
            f"cannot read the CA certificate {path}",
            why="it is not text"
            if isinstance(exc, UnicodeError)
            else getattr(exc, "strerror", None) or str(exc),
            remedy=f"give a PEM file with the CA of the {owner}'s TLS certificate",
        ) from exc
