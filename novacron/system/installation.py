"""Users, groups and paths of an installed host. They must match the units in ``configs/systemd``."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

SERVICE_USER = "novacron"
ADMIN_GROUP = "novacron-admin"
DATA_DIRECTORY = Path("/var/lib/novacron")
DATA_DIRECTORY_MODE = 0o710
CONFIGURATION_FILE = "/etc/novacron/novacron.yaml"
ADMIN_SOCKET = "/run/novacron-admin.socket"
CREDENTIALS_DIRECTORY = "/run/credentials/novacron.service"
UNIT_DIRECTORIES = ("/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")


def is_installed() -> bool:
    """Return whether this host has ``novacron.service``."""
    return any(os.path.exists(f"{directory}/novacron.service") for directory in UNIT_DIRECTORIES)


def is_client_only() -> bool:
    """Return whether this is the package ``novacron-client``, whose build adds the marker."""
    package = os.path.dirname(os.path.dirname(__file__))
    # pip installs the node's wheel over the client's without removing the marker.
    return os.path.exists(f"{package}/client-only") and not os.path.exists(
        f"{package}/vm/novacron-launcher"
    )


def is_service_directory(root: Path) -> bool:
    """Return whether *root* is the data directory of this host's ``novacron.service``."""
    return is_installed() and os.path.realpath(root) == os.path.realpath(DATA_DIRECTORY)


def owner_of(root: Path) -> int | None:
    """Return the uid owning *root* (the service's user before its first start); None if unknown."""
    try:
        return os.stat(root).st_uid
    except OSError:
        if not is_service_directory(root):
            return None
    try:
        return pwd.getpwnam(SERVICE_USER).pw_uid
    except KeyError:
        return None


def start_command(root: Path) -> str:
    """Return the command that starts the node on the data directory *root*."""
    return "sudo systemctl start novacron" if is_service_directory(root) else "novacron boot"
