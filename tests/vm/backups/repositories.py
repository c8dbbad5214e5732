"""Repositories for real restic, and restic without a network."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import shlex
import shutil
import subprocess
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import psutil
import trio
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from novacron.vm.backups.s3_bucket import S3Bucket
from novacron.vm.errors import VmError
from tests.listing import matching
from tests.orchestration.qemu_host import until
from tests.prerequisites import unavailable

PASSWORD = "correct horse ünd battery"
RESTIC = shutil.which("restic")
SFTP = shutil.which("sftp")
S3_CONNECT = S3Bucket._connect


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
    """Make all access to a target happen in *namespace*, or in a network namespace of its own."""
    if RESTIC is None:
        unavailable("restic is not installed")
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode:
        unavailable("cannot create a network namespace for restic")
    (folder / "bin").mkdir()
    for program in filter(None, (RESTIC, SFTP)):
        command = namespace.command([program]) if namespace else [*unshare, program]
        wrapper = folder / "bin" / Path(program).name
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        wrapper.chmod(0o755)

    def connect(*arguments):
        assert namespace is not None, "an S3 target needs a namespace"
        with namespace.entered():
            return S3_CONNECT(*arguments)

    monkeypatch.setattr(S3Bucket, "_connect", connect)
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


def zero_trees(repository: Path) -> None:
    """Overwrite the packs that list each file's chunks, of which restic caches a copy."""
    line = "for one in $(restic list index); do restic cat index $one; done"
    text, decoder = shell(repository, line).strip(), json.JSONDecoder()
    while text:
        index, end = decoder.raw_decode(text)
        text = text[end:].strip()
        for pack in index["packs"]:
            if pack["blobs"][0]["type"] == "tree":
                path = repository / "data" / pack["id"][:2] / pack["id"]
                path.chmod(0o600)
                path.write_bytes(bytes(path.stat().st_size))


def lock_files(repository: Path) -> list[Path]:
    return matching(repository, "locks/" + "?" * 64)


@asynccontextmanager
async def locked(repository, folder: Path):
    """Yield a restic of *repository*'s node that holds an exclusive lock, as a prune does.

    The lock stays behind if the process is killed.
    """
    pipe = folder / f"password-{os.urandom(4).hex()}"
    os.mkfifo(pipe)

    async def wait_for_password():
        with suppress(VmError):
            arguments = "key", "passwd", f"--new-password-file={pipe}"
            await repository._restic.run(*arguments, action="lock")

    def find():
        for child in psutil.Process().children():
            with suppress(psutil.Error, OSError):
                if child.cmdline()[-1:] == [f"--new-password-file={pipe}"]:
                    # This succeeds once restic reads the pipe, which it does under its lock.
                    writers.append(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))
                    found.append(child)
        return found

    found, writers = [], []
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for_password)
            await until(find, "restic's lock")
            try:
                yield found[0]
            finally:
                with suppress(psutil.NoSuchProcess):
                    found[0].kill()
    finally:
        for descriptor in writers:
            os.close(descriptor)


async def leave_lock(repository, folder: Path) -> None:
    """Leave an exclusive lock behind, as a loss of power does."""
    async with locked(repository, folder):
        pass
