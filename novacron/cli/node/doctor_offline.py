"""Host checks that ``novacron doctor`` runs when the node does not respond."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import pwd
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from novacron.boot.report_store import ReportStore
from novacron.cli.client import ResourceMissingError
from novacron.cli.context_file import LOCAL
from novacron.cli.node.logs import LogFiles
from novacron.cli.times import format_relative, parse_timestamp
from novacron.config.options import find_data_directory
from novacron.data_directory import DataDirectory
from novacron.errors import ConfigError, DeniedError, NovaCronError
from novacron.orchestration.checks.doctor.findings import (
    LAUNCHER_UNIT,
    NODE_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    skipped,
    warning,
)
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.text import format_size
from novacron.system import rights
from novacron.units import MIB

SERVICE_DATA = Path("/var/lib/novacron")  # The data directory of the shipped unit.
COMMAND_TIMEOUT_SECONDS = hang_timeout(5.0)
MIN_FREE_BYTES = 16 * MIB
_FOREIGN_ENTRIES = ("vm", "lost+found")  # In the data directory, but owned by QEMU's user or root.


def is_local(args: argparse.Namespace) -> bool:
    """Return whether the command targets the node on this host."""
    return args.context in (None, LOCAL) and not args.address and not args.at_node


def diagnose(args: argparse.Namespace, error: NovaCronError) -> list[tuple[str, Finding]]:
    """Diagnose why calling the node failed with *error*; return (check, finding) pairs."""
    node = _diagnose_failed_node_call(args, error)
    if not is_local(args):
        return [("node", node)]
    data = DataDirectory(find_data_directory(args, os.environ))
    findings: dict[str, Finding | None] = {"node": node}
    # A node with a custom data directory is not the systemd service.
    is_service = data.root == SERVICE_DATA or not os.path.lexists(data.root)
    service = _unit_properties(NODE_UNIT) if is_service else None
    if service is not None:
        findings["service"] = check_systemd_unit(NODE_UNIT, service)
        if (launcher := _unit_properties(LAUNCHER_UNIT)) is not None:
            findings["launcher"] = check_systemd_unit(LAUNCHER_UNIT, launcher)
        if node.code == "node.not_running":
            # The usual remedy, `novacron boot`, would start a second node beside the service.
            remedy = "see the finding about the service"
            if service["ActiveState"] == "active" and data.root != SERVICE_DATA:
                remedy = f"check the service's node: sudo novacron doctor --data-dir {SERVICE_DATA}"
            findings["node"] = node._replace(remedy=remedy)
    if not isinstance(error, ConfigError | DeniedError):
        findings["boot"] = _failed_boot_finding(data)
        if findings["boot"] is not None and node.code == "node.not_running" and service is None:
            findings["node"] = node._replace(remedy="see the finding about the boot")
        findings["last-error"] = _last_error_finding(data, in_journal=service is not None)
    # Runs as the caller, to find what the node's user cannot access. It opens no file.
    findings["data"] = _check_data_directory(data.root, service.get("User") if service else None)
    return [(check, finding) for check, finding in findings.items() if finding is not None]


def _diagnose_failed_node_call(args: argparse.Namespace, error: NovaCronError) -> Finding:
    if isinstance(error, ConfigError):
        return failed(
            "node.configuration",
            " ".join(str(error).split()),
            "correct the configuration",
            "novacron config check",
        )
    if isinstance(error, ResourceMissingError) and is_local(args):
        return failed(
            "node.outdated",
            "the node runs an earlier release, which has no checks",
            "upgrade the node if necessary and restart it; VMs keep running",
            f"systemctl restart {NODE_UNIT}",
        )
    kind = error.code.rpartition(".")[2]
    return from_error(f"node.{kind}", error, "read the node's log", "novacron logs")


def _run_program(*argv: str) -> str:
    """Return a program's standard output, or "" if it is missing, times out or fails."""
    try:
        return subprocess.run(
            argv,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=COMMAND_TIMEOUT_SECONDS,
            check=True,
        ).stdout
    except (OSError, subprocess.SubprocessError):
        return ""


def _unit_properties(name: str) -> dict[str, str] | None:
    """Return a systemd unit's properties, or None if the unit or systemd is unavailable."""
    properties = "LoadState,ActiveState,SubState,Result,ExecMainStatus,User"
    lines = _run_program("systemctl", "show", f"--property={properties}", name).splitlines()
    found = dict(line.partition("=")[::2] for line in lines)
    return None if found.get("LoadState", "not-found") == "not-found" else found


def check_systemd_unit(name: str, unit: Mapping[str, str]) -> Finding:
    """Turn the state of the systemd unit *name* into a doctor finding with a remedy."""
    state, status = unit["ActiveState"], unit.get("ExecMainStatus", "0")
    journal = f"journalctl -u {name} -n 30"
    if state in ("active", "reloading"):
        return ok(f"{name} is active")
    if unit["LoadState"] == "masked":
        return failed(
            "service.masked",
            f"{name} is masked",
            "unmask and start the service",
            f"systemctl unmask {name} && systemctl enable --now {name}",
        )
    if state == "failed" or unit["SubState"].startswith("auto-restart"):
        how = "has failed" if state == "failed" else "keeps failing and being restarted"
        invalid = name == NODE_UNIT and status == "78"
        return failed(
            "service.failed",
            f"{name} {how} ({unit['Result']}, status {status})",
            "correct the configuration, then start the service"
            if invalid
            else "fix the cause, then start the service",
            "novacron config check" if invalid else journal,
            f"systemctl reset-failed {name}; systemctl restart {name}",
        )
    if state == "inactive":
        return failed(
            "service.stopped",
            f"{name} is stopped",
            "start the service",
            f"systemctl enable --now {name}",
        )
    return warning("service.busy", f"{name} is {state}", "wait, and try again", journal)


def _failed_boot_finding(data: DataDirectory) -> Finding | None:
    """Report why the last boot failed, if it did. The log may not have been open by then."""
    with rights.as_node():
        # The next boot that gets far enough to store a report deletes the first file.
        for path in (data.early_failure, *ReportStore(data).paths()[:1]):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
                boot = json.loads(path.read_bytes())
                if not (failure := boot["failure"]):
                    return None
                cause = ": ".join(filter(None, (failure["what"], failure.get("why"))))
                return failed(
                    "boot.failed",
                    " ".join(
                        f"the last boot failed, {format_relative(boot['started'])}: {cause}".split()
                    ),
                    failure.get("remedy") or "fix the cause, then start the node",
                )
    return None


def _last_error_finding(data: DataDirectory, *, in_journal: bool) -> Finding | None:
    """Report the last error of the node's latest run.

    An error before the log is opened, such as an invalid configuration, is only in the journal.
    """
    lines: list[str] = []
    if in_journal:
        command = f"journalctl -u {NODE_UNIT} -n 30"
        # Not -u, which adds systemd's own lines.
        match = f"_SYSTEMD_UNIT={NODE_UNIT}"
        lines = _run_program("journalctl", match, "-b", "-q", "-n", "200", "-o", "cat").splitlines()
    if not lines:
        command = "novacron logs --level warning"
        with (
            rights.as_node(),
            contextlib.suppress(NovaCronError),
            LogFiles(data.log / "novacron.log") as files,
        ):
            files.seek_tail(200, lambda record: True, None)
            lines = [line.decode(errors="replace") for line in files.lines()]
    message = last_error(lines)
    if not message:
        return None
    return warning("node.last_error", message[:600], "read the preceding log lines", command)


def last_error(lines: list[str]) -> str:
    """Return the last error in a node's log lines, unless a successful start follows it."""
    plain: list[str] = []
    for line in reversed(lines):
        try:
            record = json.loads(line)
        except ValueError:
            record = None
        if not isinstance(record, dict):
            # A traceback, or an error from before logging was set up.
            plain.insert(0, line.strip())
            continue
        if any(plain) or record.get("event") == "node_ready":
            break
        if isinstance(failure := record.get("failure"), dict):
            parts = (failure.get(part) for part in ("what", "why", "remedy"))
            message = "; ".join(str(part) for part in parts if part)
        elif record.get("level") in ("error", "critical"):
            message = str(record.get("message"))
        else:
            continue
        at = parse_timestamp(record.get("time"))
        return " ".join((message if at is None else f"{format_relative(at)}: {message}").split())
    return " ".join(plain[-3:]).strip()


def _check_data_directory(root: Path, service_user: str | None) -> Finding | None:
    """Check the data directory's mount, ownership and free space; return None if it is missing."""
    path = shlex.quote(str(root))
    try:
        status = os.stat(root)
        uid = pwd.getpwnam(service_user).pw_uid if service_user else status.st_uid
        foreign = next(
            (one for one in _walk_two_levels(root) if _is_wrongly_root_owned(one, uid)), None
        )
        space = os.statvfs(root)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except PermissionError:
        return skipped("data.denied", f"not checked: no permission to read {root}; use sudo")
    except KeyError:
        return failed(
            "data.no_user",
            f"the service's user {service_user} does not exist",
            "create the user",
            f"useradd --system --home-dir {path} --shell /usr/sbin/nologin {service_user}",
        )
    # A boot cannot record this failure.
    if space.f_flag & os.ST_RDONLY:
        return failed(
            "data.read_only",
            f"the file system of {root} is mounted read-only, as after a disk error",
            "look for disk errors, repair the file system, and mount it read-write",
            f"dmesg --level err,crit; findmnt --target {path}",
        )
    if foreign is not None:
        owner = f"{service_user}:" if service_user else f"{uid}:{status.st_gid}"
        return failed(
            "data.owner",
            f"{foreign} is owned by root instead of the node's user; a node may have been run as root",
            "restore the ownership",
            f"chown -R --from=root {owner} {path}",
        )
    free_bytes = space.f_bavail * space.f_frsize
    if free_bytes < MIN_FREE_BYTES or (space.f_files and not space.f_favail):
        return failed(
            "data.full",
            f"the file system of {root} is full",
            "free up space; old logs and quarantine/ can be deleted, but never novacron.db-wal",
            f"df -h {path}; df -i {path}",
        )
    return ok(f"{root} has the right owner, {format_size(free_bytes)} free")


def _is_wrongly_root_owned(path: Path, node_uid: int) -> bool:
    """Return whether root owns *path* although the node runs as another user."""
    return node_uid != 0 and path.lstat().st_uid == 0


def _walk_two_levels(root: Path) -> Iterator[Path]:
    """Yield *root* and its first two levels, which hold everything a node needs to start."""
    yield root
    for entry in root.iterdir():
        if entry.name not in _FOREIGN_ENTRIES:
            yield entry
            if entry.is_dir() and not entry.is_symlink():
                yield from entry.iterdir()
