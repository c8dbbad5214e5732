"""Runs the host's networking programs."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Final

from novacron.vm.errors import VmUnavailableError

TIMEOUT_SECONDS: Final = 20.0
_PACKAGES: Final = {
    "ip": "iproute2",
    "bridge": "iproute2",
    "tc": "iproute2",
    "nft": "nftables",
    "dnsmasq": "dnsmasq-base",
    "wg": "wireguard-tools",
}


class CommandError(VmUnavailableError):
    """A networking program failed; ``why`` has its error output."""


def find_program(name: str) -> str | None:
    """Return the path of a program, also if only root's search path would have it."""
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")


def require_program(name: str) -> str:
    """Return the path of a program. Raises VmUnavailableError, which names its package."""
    path = find_program(name)
    if path is None:
        raise VmUnavailableError(
            f"guest networks need the program {name}",
            why="it is not installed",
            remedy=f"apt install {_PACKAGES.get(name, name)}",
        )
    return path


def run(name: str, *arguments: str, stdin: str = "") -> str:
    """Run a program without a shell and return its output. Raises VmUnavailableError."""
    what = f"`{' '.join((name, *arguments))[:120]}` failed"
    try:
        done = subprocess.run(
            [require_program(name), *arguments],
            input=stdin,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            env={"LC_ALL": "C"},
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise CommandError(what, why=str(exc)) from exc
    if done.returncode:
        raise CommandError(what, why=done.stderr.strip()[:500] or f"exit {done.returncode}")
    return done.stdout
