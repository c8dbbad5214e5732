"""``novacron vm import`` for the VMs of other hypervisors. The node interprets the descriptor."""

from __future__ import annotations

import argparse
import contextlib
import glob
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, BinaryIO

from novacron import rights
from novacron.cli.output.progress import format_size
from novacron.cli.output.tables import cell, pairs
from novacron.cli.storage.upload import open_file, upload
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import Task, TaskRunner
from novacron.cli.vm.tar_upload import upload_as_tar
from novacron.errors import VmInvalidError
from novacron.text import as_utf8
from novacron.vm.foreign import package
from novacron.vm.foreign.model import import_error

Plan = Mapping[str, Any]
_SNIFFED_BYTES = 16384


def is_foreign(text: str) -> bool:
    """Return whether the file *text* is an OVA or a descriptor, rather than an export."""
    file, _ = open_file(text, "send")
    with file:
        if _is_tar(file):
            with contextlib.suppress(VmInvalidError):
                for name, _entry in package.iterate_files(file):
                    if name.lower().endswith((*package.DESCRIPTOR_SUFFIXES, "machine.json")):
                        return name != "machine.json"
        elif re.search(rb"(?m)\A\s*<|^memory: ", as_utf8(file.read(_SNIFFED_BYTES))):
            return True
    return text.lower().endswith((".ova", *package.DESCRIPTOR_SUFFIXES))


def _is_tar(file: BinaryIO) -> bool:
    return os.pread(file.fileno(), 5, 257) == b"ustar"


def send(runner: TaskRunner, args: argparse.Namespace) -> tuple[Plan, Task | None]:
    """Have the node check the import; then, unless it is a dry run, upload the files."""
    given = {"name": args.name, "pool": args.pool, "networks": ",".join(args.network)}
    given |= {"cpus": args.cpus, "memory_bytes": args.memory}
    options = {key: value for key, value in given.items() if value}
    query = options | {"foreign": "true"}
    path = Path(args.file).expanduser()

    def request_plan(name: str, size_bytes: int) -> Plan:
        descriptor = package.read_text(file, name, size_bytes)
        plan: Plan = runner.client.post("vms/import/plan", options | {"descriptor": descriptor})
        return plan

    file, size = open_file(args.file, "import")
    with file, contextlib.ExitStack() as opened:
        if _is_tar(file) or path.suffix.lower() == ".ova":
            if args.disk:
                raise ArgumentError("--disk does not apply to an archive", remedy="unpack it first")
            entries = dict(package.iterate_files(file))
            entry = entries[package.find_descriptor(entries)]
            file.seek(entry.offset_data)
            plan = request_plan(entry.name, entry.size)
            for name in (name for disk in plan["disks"] for name in disk["files"]):
                package.find_disk_file(entries, name)
            return plan, None if args.dry_run else upload(runner, "vms/import", query, args.file)
        plan = request_plan(path.name, size)
        known = path.suffix.lower() in package.DESCRIPTOR_SUFFIXES
        files: dict[str, BinaryIO] = {path.name if known else "vm.conf": file}
        with rights.as_reader(path):
            paths = _locate_files(path, plan, dict(args.disk))
        for name, found in paths.items():
            files[name] = opened.enter_context(open_file(str(found), "import")[0])
        return plan, None if args.dry_run else upload_as_tar(runner, "vms/import", query, files)


def _locate_files(descriptor: Path, plan: Plan, given: Mapping[str, str]) -> dict[str, Path]:
    """Return the files to send, by name: those beside the descriptor, and those of ``--disk``."""
    labels = [disk["source"] for disk in plan["disks"] if len(disk["files"]) == 1]
    for unknown in given.keys() - labels:
        raise ArgumentError(
            f"the VM has no disk {unknown}", remedy=f"use one of: {cell(', '.join(labels))}"
        )
    directory, paths = descriptor.parent, {}
    for suffix in (".mf", ".cert") if descriptor.suffix.lower() == ".ovf" else ():
        if path := _find_inside(directory, descriptor.stem + suffix):
            paths[path.name] = path
    for disk in plan["disks"]:
        for name in disk["files"]:
            if disk["source"] in given:
                path = Path(given[disk["source"]]).expanduser()
            else:
                path = _find_inside(directory, *(name + one for one in package.VOLUME_SUFFIXES))
            if path is None:
                raise import_error(
                    f"{cell(name)} is not beside {descriptor.name}",
                    f"copy it there, or add --disk {cell(disk['source'])}=FILE",
                )
            paths[name] = path
            paths |= _vmdk_extents(path)
    return paths


def _vmdk_extents(disk: Path) -> dict[str, Path]:
    """Return the files that hold the data of a flat or split VMDK."""
    patterns = ("flat", "[sf][0-9][0-9][0-9]") if disk.suffix.lower() == ".vmdk" else ()
    return {
        path.name: path
        for pattern in patterns
        for path in disk.parent.glob(f"{glob.escape(disk.stem)}-{pattern}.vmdk")
        if _find_inside(disk.parent, path.name)
    }


def _find_inside(directory: Path, *names: str) -> Path | None:
    """Return the first file that exists. An unpacked download may hold links and device nodes."""
    for path in (directory / name for name in names):
        if os.path.exists(path):
            if path.resolve().parent != directory.resolve() or not path.is_file():
                raise import_error(
                    f"{cell(path.name)} is not a regular file, or links to one outside the import",
                    "name the disk's file with --disk DISK=FILE",
                )
            return path
    return None


def format_plan(plan: Plan) -> str:
    extras = [title for key, title in (("secure_boot", "Secure Boot"), ("tpm", "TPM")) if plan[key]]
    facts = {
        "vCPUs": plan["cpus"],
        "memory": format_size(plan["memory_bytes"]),
        "hardware": ", ".join([plan["os"], plan["chipset"], plan["firmware"], *extras]),
    }
    if "clock" in plan:  # An older node reports neither.
        facts |= {"clock": plan["clock"], "boot order": ", ".join(plan["boot_order"])}
    for disk in plan["disks"]:
        content = ", ".join(disk["files"]) or "blank"
        size = f"{format_size(disk['size_bytes'])}, " if disk.get("size_bytes") else ""
        facts[disk["name"]] = f"{disk['bus']}, {size}from {disk['source']} ({content})"
    for number, nic in enumerate(plan["nics"]):
        origin = f", from {nic['source']}" if nic.get("source") else ""
        facts[f"net{number}"] = f"{nic['model']}, {nic['mac']}, in network {nic['network']}{origin}"
    return f"would import {cell(plan['name'])}\n{pairs(facts, 2)}{format_omissions(plan)}"


def format_omissions(result: Mapping[str, Any]) -> str:
    lines = "".join(f"\n  {cell(one)}" for one in result.get("not_carried_over", ()))
    return lines and f"\nnot carried over:{lines}"
