"""Repositories for real restic, and restic without a network."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shlex
import shutil
import subprocess
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from tests.prerequisites import unavailable

PASSWORD = "correct horse ünd battery"
RESTIC = shutil.which("restic")


def quick_repository(path: Path) -> Path:
    """An empty repository with a cheap key: one from `restic init` costs each call half a second."""

    def text(data):
        return base64.b64encode(data).decode()

    def seal(key, content):
        nonce = os.urandom(16)
        sealed = (
            Cipher(algorithms.AES(key[:32]), modes.CTR(nonce))
            .encryptor()
            .update(json.dumps(content).encode())
        )
        pad = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
        return nonce + sealed + Poly1305.generate_tag(key[48:] + pad, sealed)

    for name in ("data", "index", "keys", "locks", "snapshots"):
        (path / name).mkdir(parents=True)
    master, salt = os.urandom(64), os.urandom(64)
    derived = hashlib.scrypt(PASSWORD.encode(), salt=salt, n=16, r=1, p=1)
    parts = {
        "encrypt": text(master[:32]),
        "mac": {"k": text(master[32:48]), "r": text(master[48:])},
    }
    key = {
        "kdf": "scrypt",
        "N": 16,
        "r": 1,
        "p": 1,
        "salt": text(salt),
        "data": text(seal(derived, parts)),
    }
    stored = json.dumps(key).encode()
    (path / "keys" / hashlib.sha256(stored).hexdigest()).write_bytes(stored)
    config = {"version": 2, "id": os.urandom(32).hex(), "chunker_polynomial": "3da3358b4dc173"}
    (path / "config").write_bytes(seal(master, config))
    return path


def isolate_restic(folder: Path, monkeypatch, namespace=None) -> None:
    """Make `restic` run in *namespace*, or in a network namespace of its own."""
    if RESTIC is None:
        unavailable("restic is not installed")
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        unavailable("cannot create a network namespace for restic")
    command = namespace.command([RESTIC]) if namespace else [*unshare, RESTIC]
    (folder / "bin").mkdir()
    (folder / "bin/restic").write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    (folder / "bin/restic").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}/bin:{os.environ['PATH']}")


def shell(repository: Path, line: str, folder: Path | None = None) -> str:
    """Run a command line that uses restic as an operator would."""
    variables = {"RESTIC_REPOSITORY": str(repository), "RESTIC_PASSWORD": PASSWORD}
    variables["RESTIC_CACHE_DIR"] = f"{repository}.cache"
    return subprocess.check_output(
        ["sh", "-ec", line], env=os.environ | variables, cwd=folder, text=True
    )


def damage_largest_pack(repository: Path) -> None:
    pack = max(repository.glob("data/*/*"), key=lambda path: path.stat().st_size)
    pack.chmod(0o600)
    with pack.open("r+b") as file:
        file.seek(pack.stat().st_size // 3)
        file.write(b"bit rot")
