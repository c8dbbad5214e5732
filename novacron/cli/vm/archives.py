"""``novacron vm export`` and ``import``: a VM and its disks as one archive."""

from __future__ import annotations

import argparse
import hashlib
import os
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, cast

from novacron.cli import sizes
from novacron.cli.calls import quote_segment
from novacron.cli.command import Command
from novacron.cli.options import QUIET, TASK, argument, flag, option, section
from novacron.cli.output.progress import format_size
from novacron.cli.output.raw import check_output_is_open, write_fully
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell
from novacron.cli.sources import import_options
from novacron.cli.storage.upload import upload
from novacron.cli.stored import ArgumentError
from novacron.cli.streams import StreamBrokenError, open_stream, run
from novacron.cli.task_progress import TaskRunner, start_hint, with_notes
from novacron.cli.vm.arguments import (
    VM,
    fetch_vm,
    parse_full_name,
    parse_integer,
    parse_network_name,
)
from novacron.system import rights
from novacron.system.standard_streams import discard_stdout

if TYPE_CHECKING:
    from novacron import responses

_MAX_RESTARTS = 3  # How often an export to a file restarts after a disconnect.


def export_vm(args: argparse.Namespace) -> int:
    args.no_wait = False
    with TaskRunner(args) as runner:
        vm = runner.follower.first_call(lambda: fetch_vm(runner.client, args.name))
        if taken := sum(disk.get("snapshot_bytes", 0) for disk in vm["disks"]):
            runner.note_cost(f"a temporary snapshot takes {format_size(taken)} during the export")
        if args.file == "-":
            _export_vm_to_stdout(runner, vm)
            return 0
        path = _choose_export_file_path(args, vm)
        try:
            length, digest = _export_vm_to_file(runner, vm, path)
        except OSError as exc:
            raise ArgumentError(
                f"cannot write {path}",
                why=exc.strerror or str(exc),
                remedy="free up space, or choose another file",
            ) from exc
    text = f"exported {cell(vm['name'])} to {path} ({format_size(length)})"
    return print_result(args, {"file": str(path), "size_bytes": length, "sha256": digest}, text)


def _export_vm_to_stdout(runner: TaskRunner, vm: responses.Vm) -> None:
    check_output_is_open()
    try:
        # Output cannot be rewound, so a disconnect is fatal.
        runner.follower.retry_stream(lambda: run(_export, runner, vm, sys.stdout.buffer), 0)
        sys.stdout.flush()
    except BrokenPipeError as exc:
        # Unlike a truncated table, a truncated archive is useless.
        discard_stdout()
        raise StreamBrokenError(
            f"the export of {vm['name']} is incomplete",
            why="the program reading standard output exited early",
            remedy="check that program's errors",
        ) from exc


def _export_vm_to_file(runner: TaskRunner, vm: responses.Vm, path: Path) -> tuple[int, str]:
    # Write beside the target for an atomic rename; remove the file on failure.
    with (
        rights.as_writer(path),
        tempfile.NamedTemporaryFile(
            dir=path.parent, prefix=f".{path.name}.", suffix=".part", delete=False
        ) as file,
    ):

        def export_from_beginning() -> tuple[int, str]:
            """Truncate the output file and export the VM into it; return length and SHA-256."""
            # The disks keep changing, so an export cannot be resumed.
            file.seek(0)
            file.truncate()
            return run(_export, runner, vm, file)

        part_path = Path(file.name)
        try:
            written = runner.follower.retry_stream(export_from_beginning, _MAX_RESTARTS)
            file.flush()
            os.fsync(file.fileno())
            part_path.chmod(0o600)
            part_path.replace(path)
        except BaseException:
            part_path.unlink(missing_ok=True)
            raise
    return written


def _choose_export_file_path(args: argparse.Namespace, vm: responses.Vm) -> Path:
    path = Path(args.file).expanduser()
    if path.is_dir():
        path /= f"{vm['name']}.tar"
    if path.exists() and not args.overwrite:
        raise ArgumentError(
            f"cannot write {path}", why="the file already exists", remedy="add --overwrite"
        )
    if not os.access(path.parent, os.W_OK | os.X_OK):
        exists = path.parent.is_dir()
        raise ArgumentError(
            f"cannot write {path}",
            why=f"{path.parent} is not writable" if exists else f"{path.parent} does not exist",
            remedy="choose a file in a writable directory",
        )
    return path


async def _export(runner: TaskRunner, vm: responses.Vm, file: BinaryIO) -> tuple[int, str]:
    """Stream a VM's export into *file*; return its length and SHA-256."""
    import trio

    path, name = f"vms/{quote_segment(vm['id'])}/export", vm["name"]
    checksum, length = hashlib.sha256(), 0
    async with open_stream(runner.client, path, f"the export of {name}") as stream:
        while True:
            message = await stream.receive()
            if isinstance(message, bytes):
                checksum.update(message)
                await trio.to_thread.run_sync(write_fully, file, message)
                length += len(message)
                runner.progress.show(f"exporting {name}: {format_size(length)}")
            elif message is None or "end" in message:
                break
    digest = checksum.hexdigest()
    if message is None or message.get("sha256") != digest:
        raise StreamBrokenError(
            f"the export of {name} is incomplete or corrupt",
            why="the node ended the stream early" if message is None else "checksum mismatch",
            remedy="try again",
        )
    return length, digest


def _parse_disk_file(text: str) -> tuple[str, str]:
    disk, _, file = text.partition("=")
    if not disk or not file:
        raise argparse.ArgumentTypeError("expected DISK=FILE, such as scsi0=/dev/pve/vm-100-disk-0")
    return disk, file


def import_vm(args: argparse.Namespace) -> int:
    from novacron.cli.sources import imports, unfinished
    from novacron.cli.vm import foreign

    def summarize(task: responses.Task) -> str:
        # The task was queued before the archive's name was known.
        vm = (task.get("result") or {}).get("vm") or {}
        name = cell(vm.get("name") or task["subject"])
        line = with_notes(f"imported {name}; {start_hint(name, task)}", task)
        return line + foreign.format_omissions(
            cast("responses.TaskNotes", task.get("result") or {})
        )

    with TaskRunner(args) as runner:
        if args.cancel:
            return unfinished.cancel_import(runner, args)
        import_options.refuse(args, ["yes"], "an import without --cancel")
        if unfinished.changes_limit(args) and not imports.names_file(args):
            return unfinished.limit_import(runner, args)
        if imports.names_source(args, runner.client):
            return imports.import_from_source(runner, args)
        imports.check_file_options(args)
        if foreign.is_foreign(args.file):
            plan, task = foreign.send(runner, args)
        elif args.network or args.disk or args.cpus or args.memory:
            raise ArgumentError(
                f"cannot import {args.file} with these options",
                why="an export keeps its networks, disks, vCPUs and memory",
                remedy="for a file from `novacron vm export`, use only --name, --pool and --dry-run",
            )
        elif args.dry_run:
            plan, task = foreign.plan_export(runner, args), None
        else:
            task = upload(runner, "vms/import", {"name": args.name, "pool": args.pool}, args.file)
        if task is not None:
            return runner.run([lambda client: {"task": task}], summarize)
    return print_result(args, plan, foreign.format_plan(plan))


COMMANDS = [
    Command(
        "export - Export a VM to a file",
        "Export a VM and its disks to a file, as a backup or to copy it to another node. The file gets\nits final name only when it is complete.",
        {"novacron vm export web web.tar": "restore it with `novacron vm import web.tar`"},
        export_vm,
        VM,
        argument("FILE", "archive to write; - for standard output"),
        flag("--overwrite", "replace an existing file"),
        QUIET,
    ),
    Command(
        "import - Import a VM from an export, OVA, VMware, libvirt or Proxmox",
        "Create a stopped VM from a file written by `novacron vm export`, an OVA (also compressed or zipped),\nan OVF, a .vmx file, a libvirt domain's XML or a Proxmox VM's configuration. Lists what is not\ncarried over. SOURCE:VM imports straight from a host that `novacron source add` has added; an\nexisting file wins over a source of the same name.",
        {
            "novacron vm import web.tar --name web-2": "under another name",
            "novacron vm import shop.ova --network lan --dry-run": "show what it would become",
            "novacron vm import 100.conf --disk scsi0=/dev/pve/vm-100-disk-0": "from Proxmox",
            "novacron vm import old:shop --trial": "boot it here on an isolated network, then discard it",
            "novacron vm import old:shop --live --map-network vmbr0=lan": "down for one reboot",
            "novacron vm import old --tag wave-1 --live": "many, in their start order",
            "novacron vm import shop --limit 20M": "change the rate of its copy",
            "novacron vm import shop --cancel": "go back to the original",
        },
        import_vm,
        argument(
            "FILE|SOURCE:VM",
            "local file, or a source's VM by name or id; SOURCE alone with --tag",
            dest="file",
        ),
        argument("SOURCE:VM", "more VMs of that source", dest="more", nargs="*", default=[]),
        option("--name NAME", "VM name (default: the original name)", type=parse_full_name),
        option(
            "--pool POOL",
            "storage pool for its disks (default: for an export their former pools, else local)",
        ),
        TASK,
        section(
            "from other hypervisors",
            option(
                "--network NETWORK",
                "network for the next NIC; repeatable (default: the default network, for the first NIC)",
                action="append",
                default=[],
                type=parse_network_name,
                newer=True,
            ),
            option(
                "--disk DISK=FILE",
                "file or block device of a disk that is not beside the descriptor; repeatable",
                action="append",
                default=[],
                type=_parse_disk_file,
                newer=True,
            ),
            option(
                "--cpus N",
                "override the number of vCPUs",
                type=partial(parse_integer, 1, 255),
                newer=True,
            ),
            option(
                "--memory SIZE",
                f"override the RAM size; {sizes.HELP}",
                type=sizes.parse_memory,
                newer=True,
            ),
        ),
        import_options.OPTIONS,
        flag("--dry-run", "only show the VM; uploads no disk, and changes nothing", newer=True),
    ),
]
