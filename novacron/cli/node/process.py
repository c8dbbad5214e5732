"""``novacron boot``, ``stop`` and ``reload``: the node's process on this host."""

from __future__ import annotations

import argparse
import json
import os
import select
import signal
import sys
import time
from functools import partial
from pathlib import Path
from typing import Final

from novacron import rights
from novacron.cli import become_node
from novacron.cli.actions import add_node_action
from novacron.cli.client import NodeNotRunningError
from novacron.cli.manual import Formatter
from novacron.cli.output.tables import as_json, print_answer
from novacron.cli.stored import Subparsers, duration
from novacron.component import JsonObject
from novacron.config.options import add_configuration_options, find_data_directory
from novacron.data_directory import DataDirectory
from novacron.errors import ApiError, ConflictError, DeniedError, TransientError
from novacron.exits import FAILED
from novacron.installation import start_command
from novacron.node.process_state import read_process_state
from novacron.system_calls import pidfd_open, pidfd_send_signal

_QUIET = 2.0
"""Seconds a stop may take before it is said what is waited for."""

_RELOAD_DEADLINE = 30.0
"""Seconds a node may take to tell how a reload went."""

_PAUSE = 0.05


class ForeignNodeError(ApiError, DeniedError):
    """The node is another user's."""

    code = "cli.foreign_node"


class StillRunningError(ApiError, TransientError):
    """The node has not stopped yet."""

    code = "cli.still_running"


class NotReloadedError(ApiError, ConflictError):
    """The node goes on with the configuration it had."""

    code = "cli.not_reloaded"


def register(subparsers: Subparsers) -> None:
    """Add the three. ``boot`` is only listed: :func:`novacron.cli.main` starts it without parsing."""
    booting = subparsers.add_parser(
        "boot",
        help="start a node in this process",
        description="Start a node. The same as `python -m novacron.boot`, and takes the same "
        "options: see `novacron boot --help`.",
        formatter_class=Formatter,
        add_help=False,
    )
    booting.set_defaults(run=lambda args: become_node(args.options))
    booting.add_argument("options", nargs=argparse.REMAINDER, metavar="OPTION", help="of the node")
    add = partial(
        add_node_action,
        subparsers,
        files={"DATA_DIR/lock": "held by the node; it names the process"},
    )
    stopping = add(
        "stop",
        stop,
        "stop the node on this host",
        "Stop the node of the data directory in order, and wait until it is gone. It first finishes what\n"
        "is under way (boot.stop). A node that systemd runs stays stopped until `systemctl start`.",
        [
            ("novacron stop", "returns when the node is gone"),
            ("novacron stop --timeout 1m", "do not wait longer; the node goes on stopping"),
        ],
        {"0": "the node is gone, or none was running", "1": "it is still there"},
    )
    stopping.add_argument(
        "--timeout",
        type=duration,
        metavar="TIME",
        help="wait no longer than that, e.g. 90s (default: until it is gone)",
    )
    stopping.add_argument(
        "--force", action="store_true", help="do not let it finish what is under way"
    )
    reloading = add(
        "reload",
        reload,
        "have the node on this host read its configuration again",
        "Have the node of the data directory read its configuration files again, and tell what it did.\n"
        "Keys that are marked reloadable are applied; others need a restart. Files that keys name, such as\n"
        "alert rules and certificates, are read again.",
        [
            ("novacron config check && novacron reload", "apply a changed file"),
            ("novacron config explain api.port", "whether a key can be reloaded"),
        ],
        {"1": "a changed key needs a restart, or the configuration was not applied"},
    )
    for parser in (stopping, reloading):
        parser.add_argument("--json", action="store_true", help="print one JSON document")
        add_configuration_options(parser)


class NodeProcess:
    """The process that holds a data directory; as a descriptor, since its number may come round again."""

    def __init__(self, data: DataDirectory, pid: int, boot_id: str, descriptor: int) -> None:
        self.pid: Final = pid
        self._data = data
        self._boot_id = boot_id
        self._descriptor = descriptor

    def state(self) -> JsonObject:
        """Its ``run/process.json``."""
        return read_process_state(self._data, self._boot_id)

    def send(self, number: signal.Signals) -> None:
        """Raises ForeignNodeError."""
        try:
            pidfd_send_signal(self._descriptor, number)
        except ProcessLookupError:
            return  # It has just ended.
        except PermissionError as exc:
            raise _foreign(self._data, f"process {self.pid}") from exc

    def is_gone(self, timeout: float) -> bool:
        """Whether it has ended; waits for that up to *timeout* seconds."""
        poll = select.poll()
        poll.register(self._descriptor, select.POLLIN)
        return bool(poll.poll(max(0.0, timeout) * 1000))


def running_process(data: DataDirectory) -> NodeProcess | None:
    """The node's on *data*; None where none runs.

    Raises:
      ForeignNodeError: another user's data directory, which hides it.
    """
    try:
        file = data.lock.open("rb")
    except (FileNotFoundError, NotADirectoryError):
        return None
    except PermissionError as exc:
        raise _foreign(data, f"the data directory {data.root}") from exc
    with file:
        inode = os.fstat(file.fileno()).st_ino
        try:
            holder = json.loads(file.read())
            pid, boot_id = int(holder["pid"]), str(holder["boot_id"])
            descriptor = pidfd_open(pid)
        except (ValueError, KeyError, TypeError, ProcessLookupError):
            return None
    # Looked at once it cannot be exchanged for another any more.
    if not _holds(pid, inode):
        os.close(descriptor)
        return None
    return NodeProcess(data, pid, boot_id, descriptor)


def _holds(pid: int, inode: int) -> bool:
    """Whether process *pid* has a lock on the file *inode*. Taking the lock to find out would be in the
    way of a node that boots just then. The device is not compared: btrfs has two numbers for it."""
    for line in Path("/proc/locks").read_text().splitlines():
        fields = line.split()
        if "FLOCK" in fields and fields[4] == str(pid) and fields[5].endswith(f":{inode}"):
            return True
    return False


def _foreign(data: DataDirectory, what: str) -> ForeignNodeError:
    try:
        owner = os.stat(data.root).st_uid
    except OSError:
        owner = 0
    return ForeignNodeError(
        f"cannot reach the node on {data.root}",
        why=f"{what} belongs to {_name_of(owner)}, and this runs as {rights.caller_name()}",
        remedy="run this with sudo",
        key="system.data_dir",
    )


def _name_of(user: int) -> str:
    import pwd

    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"'#{user}'"


def stop(args: argparse.Namespace) -> int:
    data = DataDirectory(find_data_directory(args, os.environ))
    node = running_process(data)
    if node is None:
        return print_answer(
            args, {"stopped": False, "pid": None}, f"No node is running on {data.root}."
        )
    # A second signal forces the stop, which nobody asks for by asking twice.
    if not node.state().get("stopping"):
        node.send(signal.SIGTERM)
    began = time.monotonic()
    if args.force:
        while not node.state().get("stopping") and not node.is_gone(_PAUSE):
            if time.monotonic() - began > _QUIET:
                break  # One that boots says nothing yet; two signals at once would be one.
        node.send(signal.SIGTERM)
    timeout = float("inf") if args.timeout is None else args.timeout
    if not node.is_gone(min(timeout, _QUIET)):
        if not args.json:
            print(
                f"Process {node.pid} finishes what is under way; `novacron logs -f` shows it.",
                file=sys.stderr,
            )
        while not node.is_gone(min(60.0, began + timeout - time.monotonic())):
            if time.monotonic() >= began + timeout:
                raise StillRunningError(
                    f"the node on {data.root} has not stopped within {timeout:g} s",
                    why=f"process {node.pid} still finishes what is under way",
                    remedy="`novacron stop` waits on, `novacron stop --force` makes it give that up",
                    key="boot.stop.drain",
                )
    return print_answer(
        args, {"stopped": True, "pid": node.pid}, f"The node on {data.root} has stopped."
    )


def reload(args: argparse.Namespace) -> int:
    data = DataDirectory(find_data_directory(args, os.environ))
    node = running_process(data)
    if node is None:
        raise NodeNotRunningError(
            "no node is running",
            why=f"no process holds the data directory {data.root}",
            remedy=f"start one with `{start_command(data.root)}`, or name its data directory with "
            "--data-dir",
            key="system.data_dir",
        )
    before = node.state().get("reloads", 0)
    node.send(signal.SIGHUP)
    deadline = time.monotonic() + _RELOAD_DEADLINE
    while (state := node.state()).get("reloads", 0) == before:
        if node.is_gone(_PAUSE) or time.monotonic() > deadline:
            raise NotReloadedError(
                "the node was told to reload, and has not said how it went",
                why="it has ended"
                if node.is_gone(0)
                else f"it is silent for {_RELOAD_DEADLINE:g} s",
                remedy="see its log: novacron logs",
            )
    outcome = state["reload"]
    if args.json:
        print(as_json(outcome))
    elif outcome["problem"]:
        raise NotReloadedError(
            "the node goes on with the configuration it had",
            why=outcome["problem"],
            remedy="correct it, see `novacron config check`, and reload again",
        )
    else:
        _tell(outcome)
    return FAILED if outcome["problem"] or outcome["refused"] or outcome["failed"] else 0


def _tell(outcome: JsonObject) -> None:
    applied, refused, failed = outcome["applied"], outcome["refused"], outcome["failed"]
    if applied:
        print(f"Applied: {', '.join(applied)}.")
    if refused:
        print(f"Needs a restart, and stays as it was: {', '.join(refused)}.")
    # A node of an earlier release names only the components.
    for key, why in outcome.get("errors", {}).items():
        print(f"Failed, and stays as it was: {key}: {why}")
    if failed and "errors" not in outcome:
        print(f"Did not take it: {', '.join(failed)}; `novacron logs` says why.")
    if not (applied or refused or failed):
        print("Nothing has changed.")
