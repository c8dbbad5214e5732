"""``novacron vm export`` and ``import``: a whole machine as one file."""

from __future__ import annotations

import argparse
import hashlib
import os
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, BinaryIO

from novacron import rights
from novacron.cli.actions import add_node_action, add_quiet_option, add_task_options, part
from novacron.cli.output.progress import size
from novacron.cli.output.raw import check_output_is_open, write_fully
from novacron.cli.output.tables import as_json, cell
from novacron.cli.storage.upload import upload
from novacron.cli.stored import ArgumentError, Subparsers
from novacron.cli.streams import StreamBrokenError, open_stream, run
from novacron.cli.task_progress import Work
from novacron.cli.vm.arguments import name
from novacron.standard_streams import give_up_output

_MOST_RESTARTS = 3
"""Times that an export to a file begins again after a cut."""


def register(actions: Subparsers) -> None:
    export = add_node_action(
        actions,
        "export",
        export_vm,
        "write a virtual machine to a file",
        "Write a virtual machine to a file, with its disks: a backup, or to take it to another node.\n"
        "The file has its name once it is whole.",
        [("novacron vm export web web.tar", "`novacron vm import web.tar` makes it again")],
    )
    export.add_argument("name", metavar="NAME", help="the machine")
    export.add_argument("file", metavar="FILE", help="file of this machine; - for standard output")
    export.add_argument("--overwrite", action="store_true", help="replace the file if it is there")
    add_quiet_option(export)

    bring = add_node_action(
        actions,
        "import",
        import_vm,
        "make a virtual machine from an exported file",
        "Make a virtual machine from a file that `novacron vm export` wrote. It is left stopped.",
        [("novacron vm import web.tar --name web-2", "under another name")],
    )
    bring.add_argument("file", metavar="FILE", help="file of this machine")
    bring.add_argument(
        "--name", type=name, metavar="NAME", help="its name (default: the one it had)"
    )
    bring.add_argument("--pool", metavar="POOL", help="storage pool for its disks (default: local)")
    add_task_options(bring)


def export_vm(args: argparse.Namespace) -> int:
    args.no_wait = False
    with Work(args) as work:
        vm = work.follower.first(lambda: work.client.get(f"vms/{part(args.name)}", ""))
        if args.file == "-":
            _export_to_output(work, vm)
            return 0
        path = _target(args, vm)
        try:
            length, digest = _export_to_file(work, vm, path)
        except OSError as exc:
            raise ArgumentError(
                f"cannot write {path}",
                why=exc.strerror or str(exc),
                remedy="free some space there, or name another file",
            ) from exc
    if args.json:
        print(as_json({"file": str(path), "size_bytes": length, "sha256": digest}))
    elif not args.quiet:
        print(f"{cell(vm['name'])} is in {path}, {size(length)}")
    return 0


def _export_to_output(work: Work, vm: Mapping[str, Any]) -> None:
    check_output_is_open()
    try:
        # What was written cannot be taken back, so a cut ends it.
        work.follower.reopening(lambda: run(_export, work, vm, sys.stdout.buffer), 0)
        sys.stdout.flush()
    except BrokenPipeError as exc:
        # Unlike the first lines of a table, a part of an archive is of no use.
        give_up_output()
        raise StreamBrokenError(
            f"the export of {vm['name']} is incomplete",
            why="the program that reads standard output ended first",
            remedy="look at that program's errors",
        ) from exc


def _export_to_file(work: Work, vm: Mapping[str, Any], path: Path) -> tuple[int, str]:
    # Beside its place, so that it gets there in one step; gone if anything goes wrong.
    with (
        rights.writing(path),
        tempfile.NamedTemporaryFile(
            dir=path.parent, prefix=f".{path.name}.", suffix=".part", delete=False
        ) as file,
    ):

        def from_the_start() -> tuple[int, str]:
            # The disks change meanwhile: no second export continues the first.
            file.seek(0)
            file.truncate()
            return run(_export, work, vm, file)

        part_path = Path(file.name)
        try:
            written = work.follower.reopening(from_the_start, _MOST_RESTARTS)
            file.flush()
            os.fsync(file.fileno())
            part_path.chmod(0o600)
            part_path.replace(path)
        except BaseException:
            part_path.unlink(missing_ok=True)
            raise
    return written


def _target(args: argparse.Namespace, vm: Mapping[str, Any]) -> Path:
    path = Path(args.file).expanduser()
    if path.is_dir():
        path /= f"{vm['name']}.tar"
    if path.exists() and not args.overwrite:
        raise ArgumentError(
            f"cannot write {path}", why="it is there already", remedy="replace it with --overwrite"
        )
    if not os.access(path.parent, os.W_OK | os.X_OK):
        there = path.parent.is_dir()
        raise ArgumentError(
            f"cannot write {path}",
            why=f"{path.parent} is not writable for you" if there else f"there is no {path.parent}",
            remedy="name a file in a directory of yours",
        )
    return path


async def _export(work: Work, vm: Mapping[str, Any], file: BinaryIO) -> tuple[int, str]:
    """Length and hash of what was written to *file*."""
    import trio

    path, name = f"vms/{part(vm['id'])}/export", vm["name"]
    found, length = hashlib.sha256(), 0
    async with open_stream(work.client, path, f"the export of {name}") as stream:
        while True:
            message = await stream.receive()
            if isinstance(message, bytes):
                found.update(message)
                await trio.to_thread.run_sync(write_fully, file, message)
                length += len(message)
                work.advance.show(f"exporting {name}: {size(length)}")
            elif message is None or "end" in message:
                break
    digest = found.hexdigest()
    if message is None or message.get("sha256") != digest:
        raise StreamBrokenError(
            f"the export of {name} is not whole",
            why="the node ended it early" if message is None else "its hash is not what was sent",
            remedy="try again",
        )
    return length, digest


def import_vm(args: argparse.Namespace) -> int:
    with Work(args) as work:
        task = upload(work, "vms/import", {"name": args.name, "pool": args.pool}, args.file)
        return work.carry_out(
            [lambda client: {"task": task}],
            lambda task: (
                f"{cell(task['subject'])} is there; "
                f"`novacron vm start {cell(task['subject'])}` starts it"
            ),
        )
