"""``novacron send`` and ``novacron receive``: transfer files between nodes."""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.admin.staging import FileStaging, refuse_existing
from novacron.cli.client_errors import (
    NodeNotRunningError,
    NodeUnreachableError,
    OutcomeUnknownError,
)
from novacron.cli.command import CONNECTED_NODE, NO_NODE, Command
from novacron.cli.dwcp.transfer_arguments import (
    local_path,
    parse_codec,
    parse_rate,
    require_utf8,
    split_sources,
    split_target,
)
from novacron.cli.follower import RetryingClient, follow_transfers
from novacron.cli.options import argument, flag, option, together
from novacron.cli.output.progress import (
    Screen,
    format_summary,
    is_complete,
    open_screen,
    sent_or_received,
)
from novacron.cli.output.result import is_quiet, is_silent, print_result, prints_json
from novacron.cli.output.tables import cell
from novacron.cli.stored import parse_duration
from novacron.errors import ApiError, ConflictError, NovaCronError, UnavailableError
from novacron.system import exits, locales, rights

if TYPE_CHECKING:
    from novacron import responses


EXIT_FAILED = 1
_MAX_LISTED_FILES = 20
_RENAME = "rename the file, for example with convmv"
_EXIT_CODES = {
    "0": "all files were transferred and verified",
    "1": "failed, cancelled, or files were skipped; see standard error",
    "130": "interrupted: the transfer was cancelled",
}
_FILES = {
    "DATA_DIR/transfers/": "base of relative paths on a node, unless dwcp.amst.directories is set",
    "PATH/.NAME.XXXXXXXX.novacron-part": "a partly received file",
}


class TransferFailedError(ApiError, UnavailableError):
    code = "cli.transfer_failed"


class TransferIncompleteError(ApiError, UnavailableError):
    code = "cli.transfer_incomplete"


class TransferCancelledError(ApiError, ConflictError):
    code = "cli.transfer_cancelled"


def send_files(args: argparse.Namespace) -> int:
    node, path = split_target(require_utf8(args.target, "use a UTF-8 destination name"))
    if len(args.paths) > 1 or path.endswith(("/", "/.")):
        for one in args.paths:
            name = os.path.basename(one.rstrip("/"))
            require_utf8(
                name, f"send the file separately as {node}:NAME with a UTF-8 name, or {_RENAME}"
            )
    with FileStaging(args, detaching_option="--detach" if args.detach else "") as staging:
        paths = [
            _resolve_path_to_send(staging, one, recursive=args.recursive) for one in args.paths
        ]
        request = {"direction": "send", "node": node, "paths": paths, "path": path}
        status = _run_file_transfer(args, request)
    if staging.skipped:
        raise TransferIncompleteError(
            f"transfer incomplete: {len(staging.skipped)} skipped",
            why="\n".join(map(cell, staging.skipped[:_MAX_LISTED_FILES])),
            remedy="all other files were sent; make these readable, and send the targets of symbolic links directly",
        )
    return status


def _resolve_path_to_send(staging: FileStaging, text: str, *, recursive: bool) -> str:
    """Return the absolute path that the node should send: the local file's or its staged copy's."""
    with rights.as_reader(text):
        path = local_path(text)
    copy = staging.stage_source(text, recursive=recursive, is_utf8=locales.is_utf8(path))
    if copy is None:
        return require_utf8(path, _RENAME)
    return f"{copy}/." if path.endswith("/.") else str(copy)


def receive_files(args: argparse.Namespace) -> int:
    node, paths = split_sources(
        [require_utf8(one, f"on the source node, {_RENAME}") for one in args.sources]
    )
    with rights.as_reader(args.path):
        path = local_path(args.path)
        is_directory = path.endswith(("/", "/.")) or os.path.isdir(path)
    request = {"direction": "receive", "node": node, "paths": paths, "path": path}
    with FileStaging(args, detaching_option="--detach" if args.detach else "") as staging:
        inbox = staging.stage_destination(args.path, is_utf8=locales.is_utf8(path))
        if inbox is None:
            require_utf8(path, "receive to another path, then move the files")
            return _run_file_transfer(args, request)
        into = is_directory or len(paths) > 1 or paths[0].endswith("/.")

        def destination_path(name: str) -> Path:
            """Return the local path at which the received file *name* is to be placed."""
            return Path(path, name) if into else Path(path)

        def copy_from_staging() -> None:
            """Copy the received files from the temporary staging directory to their destination."""
            for received in sorted(inbox.iterdir()):
                staging.deliver(received, destination_path(received.name), overwrite=args.overwrite)

        for source in () if args.overwrite else paths:
            refuse_existing(destination_path(os.path.basename(source.rstrip("/"))))
        return _run_file_transfer(
            args, request | {"path": f"{inbox}/"}, when_done=copy_from_staging
        )


def _run_file_transfer(
    args: argparse.Namespace, request: dict[str, Any], when_done: Callable[[], None] | None = None
) -> int:
    request |= {
        "recursive": args.recursive,
        "overwrite": args.overwrite,
        "on_change": args.on_change,
        "priority": args.priority,
        "limit_bps": args.limit,
        "deadline_seconds": args.deadline,
    }
    # Omit the options that the node's configuration should decide.
    chosen = {name: getattr(args, name, None) for name in ("codec", "tenant", "dedup", "floor_bps")}
    request |= {name: value for name, value in chosen.items() if value is not None}
    screen = open_screen(sys.stderr, silent=is_silent(args) or args.detach)
    with contextlib.closing(screen):
        return _start_and_follow_transfer(screen, args, request, when_done)


def _start_and_follow_transfer(
    screen: Screen,
    args: argparse.Namespace,
    request: dict[str, Any],
    when_done: Callable[[], None] | None,
) -> int:
    follower = RetryingClient(args, screen.notify)
    action = f"{request['direction']} the files"
    try:
        view: responses.Transfer = follower.client.post("transfers", request, action)
    except KeyboardInterrupt:
        print(
            "novacron: interrupted before the node returned a transfer id; check with `novacron transfers` whether the transfer started",
            file=sys.stderr,
        )
        return exits.INTERRUPTED
    if args.detach:
        return 0 if is_quiet(args) else print_result(args, view, view["id"])
    try:
        [view] = follow_transfers(follower, [view["id"]], screen)
    except KeyboardInterrupt:
        screen.close()
        return _cancel_transfer(follower, view["id"])
    except (NodeUnreachableError, NodeNotRunningError) as error:
        raise OutcomeUnknownError(
            f"lost track of transfer {view['id']}, which may still be running",
            why=f"{error.what}: {error.why}",
            remedy=f"when the node is reachable again, run `novacron transfers watch {view['id']}`",
        ) from error
    screen.close()
    if when_done is not None and view["state"] == "done":
        when_done()
    return _report_transfer_result(view, args)


def _cancel_transfer(follower: RetryingClient, id: str) -> int:
    try:
        follower.client.post(f"transfers/{id}/cancel", None, "cancel the transfer")
    except NovaCronError as error:
        from novacron.cli.output.failure import print_error

        print_error(error)
        print(f"novacron: transfer {id} may still be running", file=sys.stderr)
        return exits.INTERRUPTED
    print(
        f"novacron: cancelled transfer {id}. Use --detach to run a transfer in the background, and `novacron transfers watch` to follow it.",
        file=sys.stderr,
    )
    return exits.INTERRUPTED


def _report_transfer_result(view: responses.Transfer, args: argparse.Namespace) -> int:
    # With --json, the transfer itself says what went wrong.
    if view["state"] != "done" and not prints_json(args):
        raise_failure(view)
    print_result(args, view, lambda: format_summary(view))
    if view["files_skipped"] and not prints_json(args):
        raise TransferIncompleteError(
            f"not all files were {sent_or_received(view)}: {view['files_skipped']} skipped",
            why=format_skipped(view),
            remedy="all other files were transferred; make these readable by the node's user, and give the targets of symbolic links directly",
        )
    return 0 if is_complete(view) else EXIT_FAILED


def format_skipped(view: responses.Transfer) -> str:
    """Return one line for each skipped file that the node reports."""
    lines = [f"{cell(each['path'])}: {cell(each['why'])}" for each in view["skipped"]]
    more = view["files_skipped"] - len(lines)
    if more:
        lines.append(f"and {more} more" if lines else f"{more} in total")
    return "\n".join(lines)


def raise_failure(view: responses.Transfer) -> None:
    """Raise TransferFailedError or TransferCancelledError with the node's reason."""
    kind = TransferCancelledError if view["state"] == "cancelled" else TransferFailedError
    verb = "was cancelled" if view["state"] == "cancelled" else "failed"
    why = [cell(view["why"])] if view["why"] else []
    why += [f"{cell(error['path'])}: {cell(error['why'])}" for error in view["errors"]]
    raise kind(
        f"transfer {view['id']} {verb}",
        why="\n".join(why),
        remedy=cell(view["remedy"]) if view["remedy"] else "",
    )


_OPTIONS = together(
    flag("-r --recursive", "transfer directories recursively"),
    option(
        "--limit RATE",
        "rate limit in bytes per second: 500k, 10M, 1.5G (decimal), 64MiB (binary), or in bits: 800Mbit (default: none)",
        type=parse_rate,
        default=0,
    ),
    option(
        "--priority",
        "the transfer's share of link bandwidth, weighted 16:4:1 (default: %(default)s)",
        choices=("urgent", "normal", "background"),
        default="normal",
    ),
    option(
        "--deadline TIME",
        "fail unless finished within TIME (90s, 30m, 12h, 2d); other traffic on the link is throttled to meet it (default: none)",
        type=parse_duration,
    ),
    flag("--overwrite", "replace existing files"),
    option(
        "--on-change",
        "if a file changes during the transfer: fail, or resend it (default: %(default)s)",
        choices=("refuse", "restart"),
        default="refuse",
    ),
    option(
        "--dedup",
        "let the receiver copy matching blocks from its other files (default: dwcp.hde.dedup)",
        choices=("auto", "always", "never"),
    ),
    option(
        "--tenant NAME",
        "the owner of the files; blocks of other tenants are never reused (default: dwcp.hde.tenant)",
    ),
    flag("--detach", "print the transfer id and exit without waiting"),
    flag("--quiet", "print only errors"),
    *CONNECTED_NODE.after,  # Here, because the help lists the options of `send` alone after them.
)

COMMANDS = [
    Command(
        "send - Send files to another node",
        "Send files from the local node to another node and show the progress. A file gets its final\nname only when it is complete and verified. Interrupted transfers resume automatically, even\nafter either node restarts.",
        {
            "novacron send disk.qcow2 node-2:images/": "into a remote directory",
            "novacron send -r templates 7669:/srv/images/": "a directory, to a node given by id",
            "novacron send --limit 200Mbit --detach big.img node-2:big.img": "rate-limited, in the background",
            "novacron send --overwrite disk.img node-2:disk.img": "send only the changes",
            "novacron send --codec off vault.img node-2:": "no compression, so size reveals nothing",
            "novacron send a.img b.img [2001:db8::2]:7401:in/": "two files, to an address",
        },
        send_files,
        argument("PATH", "local file, or directory with --recursive", dest="paths", nargs="+"),
        argument(
            "NODE:PATH",
            "destination: a node id, id prefix or host[:port] of its peer listener, then a path inside its dwcp.amst.directories, relative to the first. The path is a directory if it ends in / or several files are sent",
            dest="target",
        ),
        _OPTIONS,
        option(
            "--codec CODEC",
            "compression: auto (fastest overall), off (for data whose content must not show in the transfer size), lz4, zstd, zstd:LEVEL (default: dwcp.hde.codec)",
            type=parse_codec,
        ),
        option(
            "--floor RATE",
            "minimum bandwidth to reserve against other traffic on the link: 20M, 200Mbit",
            type=parse_rate,
            dest="floor_bps",
        ),
        reach=NO_NODE,
        exit_codes=_EXIT_CODES,
        files=_FILES,
    ),
    Command(
        "receive - Receive files from another node",
        "Fetch files from another node to the local node and show the progress. The files must be\ninside the other node's dwcp.amst.directories. Otherwise this works like `novacron send`.",
        {
            "novacron receive node-2:images/disk.qcow2 .": "into the current directory",
            "novacron receive -r 7669:templates /srv/images/": "a directory and its contents",
        },
        receive_files,
        argument("NODE:PATH", "files to receive, all from one node", dest="sources", nargs="+"),
        argument("PATH", "local destination; end a directory with /"),
        _OPTIONS,
        reach=NO_NODE,
        exit_codes=_EXIT_CODES,
        files=_FILES,
    ),
]
