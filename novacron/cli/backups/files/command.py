"""``novacron backup files``: its options, and what it prints."""

from __future__ import annotations

import argparse
import stat
import sys
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from novacron.cli.backups.files.disks import SavedDisks
from novacron.cli.backups.files.downloads import Download
from novacron.cli.backups.files.names import api_path, from_api, shown
from novacron.cli.backups.files.places import Place, describe_entry, find_place
from novacron.cli.backups.targets import chosen_target, target_option
from novacron.cli.client import NodeClient, client_for
from novacron.cli.command import CONNECTED_NODE, Command
from novacron.cli.current_project import shortener
from novacron.cli.options import QUIET, argument, flag, option, section
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.result import is_silent, print_result, print_warning, prints_json
from novacron.cli.output.tables import cell, table
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import SHORT_ID_LENGTH
from novacron.cli.times import format_time, parse_time
from novacron.parsing.project_names import short_name
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses

_TYPE_LETTERS = {"file": "-", "folder": "d", "link": "l"}


def run_files(args: argparse.Namespace) -> int:
    _check_options(args)
    client = client_for(args)
    with ProgressDisplay(silent=is_silent(args)) as progress:
        disks = SavedDisks(client, _origin(client, args), progress)
    if args.path is None:
        return print_result(args, disks.listing, lambda: _format_volumes(args, disks))
    place = find_place(disks, args.path)
    return _list(args, disks, place) if args.output is None else _save(args, disks, place)


def _check_options(args: argparse.Namespace) -> None:
    is_copy = args.site_copy or args.site is not None
    if sum((args.target is not None, args.snapshot is not None, is_copy)) > 1:
        raise ArgumentError(
            "a backup, a snapshot and a site's copy cannot be read together",
            remedy="pass only one of --from, --snapshot and --site-copy",
        )
    if args.snapshot is not None and args.at is not None:
        raise ArgumentError("a snapshot has only one time", remedy="leave out --at")
    if args.output is None and (args.archive or args.overwrite):
        raise ArgumentError("there is nowhere to save to", remedy="add --output FOLDER")
    if args.output == "":
        raise ArgumentError("--output is empty", remedy="use --output . for the current folder")
    if args.output is not None and args.path is None:
        raise ArgumentError("there is nothing to save", remedy="add a path; / is a whole volume")
    if args.output == "-" and prints_json(args):
        raise ArgumentError("--json and --output - both need standard output", remedy="omit one")


def _origin(client: NodeClient, args: argparse.Namespace) -> dict[str, object]:
    if args.snapshot is not None:
        return {"vm": args.source, "snapshot": args.snapshot}
    if args.site_copy or args.site is not None:
        return {"site_copy": args.source, "site": args.site, "at": args.at}
    return {"target": chosen_target(client, args), "source": args.source, "at": args.at}


def _describe(args: argparse.Namespace, disks: SavedDisks) -> str:
    listing = disks.listing
    vm = shortener(disks.client, [listing["vm_name"]])(listing["vm_name"])
    what = "the copy"
    if backup := listing["disks"]["source"]:
        what = f"backup {short_name(backup)[:SHORT_ID_LENGTH]}"
    elif args.snapshot is not None:
        what = f"snapshot {args.snapshot}"
    return cell(f"{what} of {vm} ({format_time(listing['created_at'], precise=True)})")


def _format_volumes(args: argparse.Namespace, disks: SavedDisks) -> Iterator[str]:
    volumes = disks.listing["volumes"]
    yield _describe(args, disks)
    rows = [
        [one["name"], one["file_system"], one["label"], format_size(one["size_bytes"])]
        for one in volumes
    ]
    yield table(("volume", "file system", "label", "size"), rows) if rows else "no volumes found"
    for one in volumes:
        if one["problem"]:
            yield cell(f"cannot read {one['name']}: {one['problem']}")


def _list(args: argparse.Namespace, disks: SavedDisks, place: Place) -> int:
    volume = place.volume["name"]
    entries: Iterable[responses.SavedFile] = (
        disks.entries(volume, place.names) if place.is_folder else [describe_entry(disks, place)]
    )
    if prints_json(args):
        where = {"disks": disks.listing["disks"], "volume": volume, "path": api_path(place.names)}
        return print_result(args, {**where, "entries": list(entries)}, "")

    def lines() -> Iterator[str]:
        # Fixed widths, so that each page is printed as it arrives.
        yield f"{place} in {_describe(args, disks)}"
        yield f"{'MODE':10}  {'SIZE':>9}  {'MODIFIED':16}  NAME"
        yield from map(_format_entry, entries)

    return print_result(args, None, lines)


def _format_entry(entry: responses.SavedFile) -> str:
    mode = _TYPE_LETTERS.get(entry["kind"], "?") + stat.filemode(entry["mode"] & 0o7777)[1:]
    size = format_size(entry["size_bytes"]) if entry["kind"] == "file" else "-"
    # A guest can store a time that no calendar holds.
    modified = format_time(entry["modified_at"]) if abs(entry["modified_at"]) < 2**35 else "-"
    name = shown(from_api(entry["name"])) + ("/" if entry["kind"] == "folder" else "")
    if entry["link_target"] is not None:
        name += f" -> {shown(from_api(entry['link_target']))}"
    if entry["problem"]:
        name += f" (cannot be read: {shown(entry['problem'])})"
    return f"{mode}  {size:>9}  {modified:16}  {name}"


def _save(args: argparse.Namespace, disks: SavedDisks, place: Place) -> int:
    # A bar would be drawn into the file that the terminal shows.
    is_shown = args.output == "-" and sys.stdout.isatty()
    with ProgressDisplay(silent=is_silent(args) or is_shown) as progress:
        download = Download(disks, place, args.archive, progress)
        path = None
        if args.output == "-":
            download.to_stdout()
        else:
            path = download.to_path(args.output, overwrite=args.overwrite)
    print_warning(args, [f"novacron: warning: left out {line}" for line in download.left_out])
    if path is not None:
        document = {
            "file": str(path),
            "files": download.files,
            "size_bytes": download.size_bytes,
            "left_out": download.left_out,
        }
        amount = format_size(download.size_bytes)
        if place.is_folder and not args.archive:
            amount = f"{download.files} file{'' if download.files == 1 else 's'}, {amount}"
        print_result(args, document, f"saved {place} as {shown(str(path))} ({amount})")
    if download.unsaved:
        raise ArgumentError(
            f"{download.unsaved} of the entries in {place} could not be saved",
            remedy="the others are saved; --archive tar keeps them all",
        )
    return exits.OK


COMMANDS = [
    Command(
        "files - List and save single files from a backup, a snapshot or a site's copy",
        "Without a path, list the volumes of a VM's latest backup. With one, list that folder, or with --output\nsave that file or folder. It gets its name only when it is complete. A hidden VM reads the disks, and\nneeds the package novacron-file-reader on the hosts.",
        {
            "novacron backup files web": "its volumes",
            "novacron backup files web /etc --at yesterday": "list a folder",
            "novacron backup files web /etc/nginx --output .": "save it here",
            "novacron backup files web vg0:home:/ada/notes.txt -o -": "print a file",
            "novacron backup files desk 'C:\\Users\\Ada' -o . --archive zip": "from Windows",
            "novacron backup files web /etc --snapshot before": "from a snapshot",
        },
        run_files,
        argument("VM", "the VM's name or id, or a backup's id", dest="source"),
        argument(
            "[VOLUME:]PATH",
            "a path from the root of a volume, which needs naming only if several have that path",
            dest="path",
            nargs="?",
        ),
        option("-o --output PATH", "save it as this, or in this folder; - for standard output"),
        option(
            "--archive FORMAT",
            "save it as one tar or zip file; tar keeps owners too",
            choices=("tar", "zip"),
            type=str.lower,
        ),
        flag("--overwrite", "replace an existing file"),
        QUIET,
        section(
            "what to read",
            target_option("--from"),
            option(
                "--at TIME",
                "the last backup or round up to then: 2026-01-31 08:00, 3d",
                type=parse_time,
            ),
            option("--snapshot SNAPSHOT", "this snapshot of the VM, in place of a backup"),
            flag("--site-copy", "this site's copy of another site's VM, in place of a backup"),
            option("--site SITE", "that other site, if there are several"),
        ),
        reach=CONNECTED_NODE,
    )
]
