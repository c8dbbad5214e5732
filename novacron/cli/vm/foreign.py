"""``novacron vm import`` for the VMs of other hypervisors. The node interprets the descriptor."""

from __future__ import annotations

import argparse
import contextlib
import io
import os
import re
import shlex
import tarfile
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, pairs
from novacron.cli.storage.upload import open_file, upload
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner
from novacron.cli.vm.foreign_files import locate_variables, open_files
from novacron.cli.vm.tar_upload import upload_as_tar
from novacron.errors import VmInvalidError
from novacron.parsing.text import as_utf8
from novacron.vm.foreign import package, variables_file
from novacron.vm.storage.images.formats import COMPRESSION_FORMATS, import_error

if TYPE_CHECKING:
    from novacron import responses

_SNIFFED_BYTES = 16384
_DESCRIPTOR = rb"(?m)\A\s*<|^memory: |^(?i:memsize)\s*="


def is_foreign(text: str) -> bool:
    """Return whether the file *text* is not an export. Raises VmInvalidError if it is no VM at all."""
    file, _ = open_file(text, "import")
    with file:
        head = os.pread(file.fileno(), _SNIFFED_BYTES, 0)
        if package.is_tar(head):
            with contextlib.suppress(VmInvalidError):
                for name, _entry in package.iterate_files(file):
                    if name == package.EXPORT_SPEC or name.lower().endswith(
                        package.DESCRIPTOR_SUFFIXES
                    ):
                        return name != package.EXPORT_SPEC
            return True
    if package.compression_of(head) or re.search(_DESCRIPTOR, as_utf8(head)):
        return True
    for magic, title, command in COMPRESSION_FORMATS:
        if head.startswith(magic):
            remedy = f"unpack it with `{command} {shlex.quote(text)}`, and import the result"
            raise import_error(text, f"{title} archives are not supported", remedy)
    if not text.lower().endswith((".tar", ".ova", *package.DESCRIPTOR_SUFFIXES)):
        raise import_error(text, "the file does not describe a VM", package.ACCEPTED_FORMS)
    return not text.lower().endswith(".tar")


def send(
    runner: TaskRunner, args: argparse.Namespace
) -> tuple[responses.ImportPlan, responses.Task | None]:
    """Have the node check the import; then, unless it is a dry run, upload the files."""
    options = _options(args)
    query = options | {"foreign": "true"}
    path = Path(args.file).expanduser()
    file, size = open_file(args.file, "import")
    with file, contextlib.ExitStack() as opened:
        head = os.pread(file.fileno(), _SNIFFED_BYTES, 0)
        compression = package.compression_of(head)
        if compression or package.is_tar(head) or path.suffix.lower() == ".ova":
            if args.disk:
                raise ArgumentError("--disk does not apply to an archive", remedy="unpack it first")
            descriptor, names = (
                _read_packed(runner, args, file, compression)
                if compression
                else _read_tar(file, args.file)
            )
            plan = _request_plan(runner, options, descriptor)
            for name in (name for disk in plan["disks"] for name in disk["files"] if names):
                package.find_disk_file(names, name)
            if not compression and (content := _variables_in_tar(file, args.file, plan)):
                plan = _request_plan(runner, options, descriptor, content)
            return plan, None if args.dry_run else upload(runner, "vms/import", query, args.file)
        descriptor, given = package.read_text(file, path.name, size), dict(args.disk)
        plan = _request_plan(runner, options, descriptor)
        known = path.suffix.lower() in package.DESCRIPTOR_SUFFIXES
        files: dict[str, BinaryIO] = {path.name if known else "vm.conf": file}
        name = plan.get("uefi_variables_file", "")
        if found := name and locate_variables(path, name, given.pop(variables_file.LABEL, None)):
            files[name] = opened.enter_context(open_file(str(found), "import")[0])
            content = os.pread(files[name].fileno(), variables_file.MAX_FILE_BYTES, 0)
            plan = _request_plan(runner, options, descriptor, content)
        files |= open_files(path, plan["disks"], given, opened)
        return plan, None if args.dry_run else upload_as_tar(runner, "vms/import", query, files)


def plan_export(runner: TaskRunner, args: argparse.Namespace) -> responses.ImportPlan:
    """Have the node say what an export would become, from its spec alone."""
    file, _ = open_file(args.file, "import")
    with file:
        entries = dict(package.iterate_files(file, args.file))
        for name in {package.EXPORT_SPEC, "SHA256SUMS"} - entries.keys():
            raise import_error(args.file, f"{name} is missing", "copy or export the VM again")
        return _request_plan(
            runner, _options(args), _read_entry(file, entries[package.EXPORT_SPEC])
        )


def _options(args: argparse.Namespace) -> dict[str, object]:
    given = {"name": args.name, "pool": args.pool, "networks": ",".join(args.network)}
    given |= {"cpus": args.cpus, "memory_bytes": args.memory}
    return {key: value for key, value in given.items() if value}


def _request_plan(
    runner: TaskRunner, options: dict[str, object], descriptor: str, variables: bytes = b""
) -> responses.ImportPlan:
    if store := variables_file.store_in(variables):
        options = options | {"uefi_variables": variables_file.encode(store)}
    plan: responses.ImportPlan = runner.client.post(
        "vms/import/plan", options | {"descriptor": descriptor}
    )
    return plan


def _read_tar(file: BinaryIO, text: str) -> tuple[str, Collection[str]]:
    """Return the descriptor in a tar archive, and the names of all its files."""
    entries = dict(package.iterate_files(file, text))
    return _read_entry(file, entries[package.find_descriptor(entries, text)]), entries


def _variables_in_tar(file: BinaryIO, text: str, plan: responses.ImportPlan) -> bytes:
    if not (name := plan.get("uefi_variables_file")):
        return b""
    file.seek(0)
    entries = dict(package.iterate_files(file, text))
    try:
        entry = entries[package.find_disk_file(entries, name)[0]]
    except VmInvalidError:
        return b""
    size_bytes = min(entry.size, variables_file.MAX_FILE_BYTES)
    return os.pread(file.fileno(), size_bytes, entry.offset_data)


def _read_entry(file: BinaryIO, entry: tarfile.TarInfo) -> str:
    file.seek(entry.offset_data)
    return package.read_text(file, entry.name, entry.size)


def _read_packed(
    runner: TaskRunner, args: argparse.Namespace, file: BinaryIO, format: str
) -> tuple[str, Collection[str]]:
    """As :func:`_read_tar`, but only a dry run reads on after an OVF. Else there are no names."""
    from novacron.vm.foreign import packed
    from novacron.vm.storage.images import archives

    size_bytes = os.fstat(file.fileno()).st_size

    def report(read_bytes: int) -> None:
        runner.progress.show(f"reading {Path(args.file).name}", read_bytes, size_bytes)

    reader = archives.ArchiveReader(args.file, archives.expansion_limit_bytes(size_bytes), report)
    content = io.FileIO(file.fileno(), closefd=False)
    try:
        listing = packed.list_files(reader, content, format, whole=args.dry_run)
    except OSError as exc:
        raise ArgumentError(f"cannot read {args.file}", why=exc.strerror or str(exc)) from exc
    if package.EXPORT_SPEC in listing.names:
        command = next(one for _, title, one in COMPRESSION_FORMATS if title == format)
        raise import_error(
            args.file,
            f"the file is an export that was packed with {format}",
            f"unpack it with `{command} {shlex.quote(args.file)}`, and import the .tar file",
        )
    return listing.read_descriptor(args.file), listing.names if listing.is_complete else ()


def format_plan(plan: responses.ImportPlan) -> str:
    return f"would import {cell(plan['name'])}\n{format_hardware(plan)}{format_omissions(plan)}"


def format_hardware(plan: responses.ImportPlan, *, with_files: bool = True) -> str:
    extras = ["Secure Boot"] * plan["secure_boot"] + ["TPM"] * plan["tpm"]
    facts: dict[str, object] = {
        "vCPUs": plan["cpus"],
        "memory": format_size(plan["memory_bytes"]),
        "hardware": ", ".join([plan["os"], plan["chipset"], plan["firmware"], *extras]),
    }
    if "clock" in plan:  # An older node reports neither.
        facts |= {"clock": plan["clock"], "boot order": ", ".join(plan["boot_order"])}
    for disk in plan["disks"]:
        content = f" ({', '.join(disk['files']) or 'blank'})" if with_files else ""
        size = f"{format_size(disk['size_bytes'])}, " if disk.get("size_bytes") else ""
        facts[disk["name"]] = f"{disk['bus']}, {size}from {disk['source']}{content}"
    for number, nic in enumerate(plan["nics"]):
        origin = f", from {nic['source']}" if nic.get("source") else ""
        facts[f"net{number}"] = (
            f"{nic['model']}, {nic['mac']}, in network {nic['network']}{origin}{_format_name(nic)}"
        )
    return pairs(facts, 2)


def _format_name(nic: responses.ImportedNic) -> str:
    old, new = nic.get("former_guest_name"), nic.get("guest_name")
    if not new:
        return ""
    return f", still {new}" if old == new else f", {old} becomes {new}" if old else f", as {new}"


def format_omissions(result: responses.ImportPlan | responses.TaskNotes) -> str:
    lines = "".join(f"\n  {cell(one)}" for one in result.get("not_carried_over", ()))
    return lines and f"\nnot carried over:{lines}"
