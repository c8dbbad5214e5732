"""Starts and stops ``novacron.service`` for commands that change the node's settings."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Final, Literal

from novacron.errors import BootError, UnavailableError
from novacron.system import installation, rights

TIMEOUT_SECONDS: Final = 600.0  # systemd has its own limits, which a booting node extends.


class ServiceError(BootError, UnavailableError):
    code = "cli.service"


def can_control(root: Path) -> bool:
    """Return whether systemd runs the node on *root* and this command may control it."""
    return (
        rights.can_switch_user()
        and installation.is_service_directory(root)
        and os.path.isdir("/run/systemd/system")
    )


def systemctl(verb: Literal["start", "stop", "restart"]) -> None:
    """Run ``systemctl`` on the node's service and wait, or raise ServiceError; VMs keep running."""
    try:
        with rights.as_root():
            # The caller may not be root, so their environment must not reach systemctl.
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
