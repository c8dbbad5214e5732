"""``novacron boot``, ``stop`` and ``reload``: control the local node's process."""

from __future__ import annotations

import argparse
import json
import os
import pwd
import select
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from novacron.cli import exec_node
from novacron.cli.client import NodeNotRunningError
from novacron.cli.command import DATA_DIRECTORY, NO_NODE, Command
from novacron.cli.options import JSON, argument, flag, option
from novacron.cli.output.result import print_result, print_warning, prints_json
from novacron.cli.stored import parse_duration
from novacron.component import JsonObject
from novacron.config.options import add_configuration_options, find_data_directory
from novacron.data_directory import DataDirectory
from novacron.errors import ApiError, ConflictError, DeniedError, TransientError
from novacron.node.process_state import read_process_state
from novacron.pacing.timeouts import hang_timeout
from novacron.system import rights
from novacron.system.exits import FAILED
from novacron.system.installation import start_command
from novacron.system.system_calls import pidfd_open, pidfd_send_signal

_QUIET_SECONDS = 2.0  # How long a stop may take before a progress message is printed.
_RELOAD_TIMEOUT_SECONDS = hang_timeout(30.0)
_POLL_INTERVAL_SECONDS = 0.05


class ForeignNodeError(ApiError, DeniedError):
    code = "cli.foreign_node"


class StillRunningError(ApiError, TransientError):
    code = "cli.still_running"


class NotReloadedError(ApiError, ConflictError):
    """The reload failed; the node keeps its previous configuration."""

    code = "cli.not_reloaded"


class NodeProcess:
    """The process that locks a data directory, held by pidfd because pids are reused."""

    def __init__(self, data: DataDirectory, pid: int, boot_id: str, descriptor: int) -> None:
        self.pid: Final = pid
        self._data = data
        self._boot_id = boot_id
        self._descriptor = descriptor

    def state(self) -> JsonObject:
        """Read the process's ``run/process.json``."""
        return read_process_state(self._data, self._boot_id)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process. Raises ForeignNodeError if not permitted."""
        try:
            pidfd_send_signal(self._descriptor, number)
        except ProcessLookupError:
            return  # The process has just exited.
        except PermissionError as exc:
            raise _node_of_other_user_error(self._data, f"process {self.pid}") from exc

    def wait_exit(self, timeout_seconds: float) -> bool:
        """Wait up to *timeout_seconds* for the process to exit, and return whether it has."""
        poll = select.poll()
        poll.register(self._descriptor, select.POLLIN)
        return bool(poll.poll(max(0.0, timeout_seconds) * 1000))


def running_process(data: DataDirectory) -> NodeProcess | None:
    """Return the node process on *data*, or None; ForeignNodeError if another user's is unreadable."""
    try:
        file = data.lock.open("rb")
    except (FileNotFoundError, NotADirectoryError):
        return None
    except PermissionError as exc:
        raise _node_of_other_user_error(data, f"the data directory {data.root}") from exc
    with file:
        inode = os.fstat(file.fileno()).st_ino
        try:
            holder = json.loads(file.read())
            pid, boot_id = int(holder["pid"]), str(holder["boot_id"])
            descriptor = pidfd_open(pid)
        except (ValueError, KeyError, TypeError, ProcessLookupError):
            return None
    # Check only after opening the pidfd, so that the pid cannot be reused in between.
    if not _holds_lock(pid, inode):
        os.close(descriptor)
        return None
    return NodeProcess(data, pid, boot_id, descriptor)


def _holds_lock(pid: int, inode: int) -> bool:
    """Return whether process *pid* holds a lock on the file *inode*.

    Probing by taking the lock would disturb a booting node. The device is not compared: btrfs
    reports two numbers for it.
    """
    for line in Path("/proc/locks").read_text().splitlines():
        fields = line.split()
        if "FLOCK" in fields and fields[4] == str(pid) and fields[5].endswith(f":{inode}"):
            return True
    return False


def _node_of_other_user_error(data: DataDirectory, what: str) -> ForeignNodeError:
    try:
        owner = os.stat(data.root).st_uid
    except OSError:
        owner = 0
    return ForeignNodeError(
        f"cannot reach the node on {data.root}",
        why=f"{what} belongs to {_user_name_for_uid(owner)}, but this command runs as {rights.caller_name()}",
        remedy="run this with sudo",
        key="system.data_dir",
    )


def _user_name_for_uid(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"'#{user}'"


def stop_local_node(args: argparse.Namespace) -> int:
    data = DataDirectory(find_data_directory(args, os.environ))
    node = running_process(data)
    if node is None:
        text = f"No node is running on {data.root}."
        return print_result(args, {"stopped": False, "pid": None}, text)
    # A second SIGTERM forces the stop, which running this command twice must not do.
    if not node.state().get("stopping"):
        node.send_signal(signal.SIGTERM)
    began = time.monotonic()
    if args.force:
        while not node.state().get("stopping") and not node.wait_exit(_POLL_INTERVAL_SECONDS):
            if time.monotonic() - began > _QUIET_SECONDS:
                break  # A booting node reports nothing yet; two immediate signals would merge.
        node.send_signal(signal.SIGTERM)
    timeout = float("inf") if args.timeout is None else args.timeout
    if not node.wait_exit(min(timeout, _QUIET_SECONDS)):
        print_warning(
            args, f"Waiting for process {node.pid} to finish its work; see `novacron logs -f`."
        )
        while not node.wait_exit(min(60.0, began + timeout - time.monotonic())):
            if time.monotonic() >= began + timeout:
                raise StillRunningError(
                    f"the node on {data.root} did not stop within {timeout:g} s",
                    why=f"process {node.pid} is still finishing its work",
                    remedy="run `novacron stop` to keep waiting, or `novacron stop --force` to abort that work",
                    key="boot.stop.drain",
                )
    text = f"The node on {data.root} has stopped."
    return print_result(args, {"stopped": True, "pid": node.pid}, text)


def reload_node_config(args: argparse.Namespace) -> int:
    data = DataDirectory(find_data_directory(args, os.environ))
    node = running_process(data)
    if node is None:
        raise NodeNotRunningError(
            "no node is running",
            why=f"no process has locked the data directory {data.root}",
            remedy=f"start a node with `{start_command(data.root)}`, or give its data directory with --data-dir",
            key="system.data_dir",
        )
    before = node.state().get("reloads", 0)
    node.send_signal(signal.SIGHUP)
    deadline = time.monotonic() + _RELOAD_TIMEOUT_SECONDS
    while (state := node.state()).get("reloads", 0) == before:
        if node.wait_exit(_POLL_INTERVAL_SECONDS) or time.monotonic() > deadline:
            raise NotReloadedError(
                "the node did not report the result of the reload",
                why="the node exited"
                if node.wait_exit(0)
                else f"timed out after {_RELOAD_TIMEOUT_SECONDS:g} s",
                remedy="check the log: novacron logs",
            )
    outcome = state["reload"]
    if outcome["problem"] and not prints_json(args):
        raise NotReloadedError(
            "reload failed; the node keeps its previous configuration",
            why=outcome["problem"],
            remedy="correct the configuration (see `novacron config check`) and reload again",
        )
    print_result(args, outcome, _format_reload(outcome))
    return FAILED if outcome["problem"] or outcome["refused"] or outcome["failed"] else 0


def _format_reload(outcome: JsonObject) -> Iterator[str]:
    applied, refused, failed = outcome["applied"], outcome["refused"], outcome["failed"]
    if applied:
        yield f"Applied: {', '.join(applied)}."
    if refused:
        yield f"Restart required, so the setting stays as it was: {', '.join(refused)}."
    # Earlier releases report only the failed components.
    for key, why in outcome.get("errors", {}).items():
        yield f"Failed to apply: {key}: {why}"
    if failed and "errors" not in outcome:
        yield f"Reload failed in: {', '.join(failed)}; see `novacron logs`."
    if not (applied or refused or failed):
        yield "No changes."


COMMANDS = [
    Command(
        "boot - Start a node in the foreground",
        "Start a node. Equivalent to `python -m novacron.boot`, with the same options: see `novacron boot --help`.",
        {},
        lambda args: exec_node(args.options),
        argument(
            "OPTION", "options to start the node with", dest="options", nargs=argparse.REMAINDER
        ),
        reach=NO_NODE,
        listed_only=True,
    ),
    Command(
        "stop - Stop the local node",
        "Stop the node gracefully and wait until it exits; its VMs keep running. The node first finishes work in progress (see boot.stop). A node managed by systemd stays stopped until `systemctl start`.",
        {
            "novacron stop": "wait until the node has exited",
            "novacron stop --timeout 1m": "wait at most a minute; the shutdown continues",
        },
        stop_local_node,
        option(
            "--timeout TIME",
            "maximum time to wait, e.g. 90s (default: no limit)",
            type=parse_duration,
        ),
        flag("--force", "stop the node without finishing work in progress"),
        JSON,
        add_configuration_options,
        reach=NO_NODE,
        exit_codes={
            "0": "the node has stopped, or was not running",
            "1": "the node is still running",
        },
    ),
    Command(
        "reload - Reload the local node's configuration",
        "Make the node reread its configuration files, and report the result. Reloadable keys are\napplied; others need a restart. Files that keys refer to, such as alert rules and\ncertificates, are reread too.",
        {
            "novacron config check && novacron reload": "apply a changed file",
            "novacron config explain api.port": "check whether a key is reloadable",
        },
        reload_node_config,
        reach=DATA_DIRECTORY,
        exit_codes={"1": "a changed key needs a restart, or the configuration was not applied"},
    ),
]
