"""Stops and starts ``novacron.service`` for commands that change what the node boots with."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Final, Literal

from novacron import installation, rights
from novacron.errors import BootError, UnavailableError

TIMEOUT_SECONDS: Final = 600.0
"""systemd has its own limits, which a booting node extends."""


class ServiceError(BootError, UnavailableError):
    """systemd did not stop or start the node."""

    code = "cli.service"


def controls(root: Path) -> bool:
    """Whether systemd runs the node on the data directory *root*, and this command may direct it."""
    return (
        rights.is_acting()
        and installation.is_service_directory(root)
        and os.path.isdir("/run/systemd/system")
    )


def systemctl(verb: Literal["start", "stop", "restart"]) -> None:
    """Returns when the node has stopped or is READY. VMs keep running. Raises ServiceError."""
    try:
        with rights.as_root():
            # The caller may be no root, so nothing of their environment reaches this program.
            done = subprocess.run(
                ["systemctl", "--no-ask-password", verb, "novacron.service"],
                env={"PATH": "/usr/bin:/bin"},
                cwd="/",
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=TIMEOUT_SECONDS,
            )
        if done.returncode == 0:
            return
        why = done.stderr.strip().partition("\n")[0]
    except (OSError, subprocess.TimeoutExpired) as exc:
        why = str(exc)
    raise ServiceError(
        f"cannot {verb} novacron.service", why=why, remedy="see `journalctl -u novacron`"
    )
