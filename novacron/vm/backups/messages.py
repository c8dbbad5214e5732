"""Translates what restic and the servers of backup targets say into errors. Pure."""

from __future__ import annotations

import contextlib
import json
import re
from typing import Final

from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)

FULL: Final = "no space left|quota exceeded|QuotaExceeded|storage ?full|free drive threshold"
UNWRITABLE: Final = "permission denied|read-only file"
LOCKED: Final = "already locked"
_MISSING: Final = "config.*(no such file|does not exist)|repository does not exist"
_DAMAGED: Final = (
    "verification failed|contains errors|not found in (repository|index)|invalid data|damaged"
    "|Unknown blob|wrong data returned|decompressing blob"
    "|does not match|nonce is invalid|<(data|index)/.*(no such file|does not exist|EOF|too short)"
)
_NOT_REMOVED: Final = r"(Remove\(<|unable to remove <?)(snapshot|data|index)"


class BackupDamagedError(VmInvalidError):
    """A backup target was reached, but lacks data or holds wrong data."""


def error_from_output(what: str, code: int, errors: str, target: str, node: str) -> VmError:
    """Translate restic's exit status and error output."""
    lines = [_plain(line) for line in errors.splitlines()]
    text = "\n".join(lines).partition("Is there a repository")[0]
    # Go's stack traces follow some errors.
    lines = [line for line in text.splitlines() if " " in line.strip()]
    why = "; ".join(list(dict.fromkeys(lines))[-3:])[-600:]
    if "wrong password" in text:
        return VmInvalidError(
            what, why="wrong password", remedy="add the target again with the repository's password"
        )
    if re.search(FULL, text, re.IGNORECASE):
        return VmCapacityError(
            what,
            why=f"no space is left: {why}",
            remedy=f"free space with `novacron backup delete` or `novacron backup target prune {target}`, or enlarge the storage",
        )
    if LOCKED in text or re.search("invalid lock file|Load\\(<lock/.*invalid data", text):
        return VmConflictError(
            what, why=why, remedy=f"`novacron backup target unlock {target}` names the holder"
        )
    if re.search(_MISSING, text):
        return VmNotFoundError(
            what,
            why="the location holds no restic repository",
            remedy=f"check that the target is mounted on {node}",
        )
    if re.search(_NOT_REMOVED, text):
        return undeleted_error(what, why)
    if re.search(_DAMAGED, text) and "signature" not in text:
        return damaged_error(what, why)
    if re.search(UNWRITABLE, text, re.IGNORECASE):
        return VmUnavailableError(
            what,
            why=why,
            remedy="give the directory to the node's user; under systemd it must be below /mnt, /srv or /media",
        )
    if code < 0:
        return VmUnavailableError(
            what,
            why=f"restic was killed by signal {-code}",
            remedy=f"check whether {node} ran out of memory: `journalctl -k` there says so",
        )
    return VmUnavailableError(
        what,
        why=why or f"exit status {code}",
        remedy=f"check that {node} reaches the target, and that its keys are valid",
    )


def damaged_error(what: str, why: str) -> VmError:
    return BackupDamagedError(
        what,
        why=f"the repository is damaged: {why}",
        remedy="try another backup, and see docs/runbook/backup-target.md#the-target-is-damaged",
    )


def undeleted_error(what: str, why: str) -> VmError:
    return VmUnavailableError(
        what,
        why=f"the target did not delete its files: {why}",
        remedy="allow deletions there; an append-only directory or a bucket's policy forbids them",
    )


def _plain(line: str) -> str:
    """Return an error line's text; newer releases of restic wrap it in JSON."""
    with contextlib.suppress(ValueError, KeyError, TypeError):
        line = str(json.loads(line)["message"])
    return re.sub("^(Fatal|ignoring error for [^:]*): ", "", line.strip())
