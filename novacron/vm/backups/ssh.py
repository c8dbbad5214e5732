"""How ssh and sftp reach a backup target, for restic, the node and the serving process alike."""

from __future__ import annotations

import contextlib
from typing import Final

from novacron.system.memory_file import MemoryFile

QUIET: Final = "ERROR"
"""ssh's log level that hides a server's banner, whose words could pass for those of an error."""
TELLING: Final = "INFO"
"""ssh tells some causes, such as no common cipher, only at this level, which shows banners too."""


def ssh_options(
    key: str, known_hosts: str, stack: contextlib.ExitStack, log_level: str = QUIET
) -> list[str]:
    """Return the options of ssh and sftp, whose files last as long as *stack*. Blocks."""
    settings = (
        f"IdentityFile={key_file(key, stack)}",
        f"UserKnownHostsFile={key_file(known_hosts, stack)}",
        *("BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=yes"),
        *("UpdateHostKeys=no", "ConnectTimeout=15", "ServerAliveInterval=30"),
        f"LogLevel={log_level}",
    )
    return [f"-o{one}" for one in settings]


def key_file(text: str, stack: contextlib.ExitStack) -> str:
    """Return the path of a file in memory, which lasts as long as *stack* and this process."""
    # ssh cannot read a private key with CRLF.
    file = MemoryFile(text.strip().replace("\r\n", "\n") + "\n")
    stack.callback(file.close)
    return file.path
