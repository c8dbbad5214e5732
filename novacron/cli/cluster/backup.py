"""``novacron cluster backup`` and ``restore``."""

from __future__ import annotations

import argparse
import base64
import os
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from novacron.cli.client import NodeClient, NodeResponseError, client_for
from novacron.cli.cluster_wide import warn
from novacron.cli.command import Command
from novacron.cli.follower import RetryingClient
from novacron.cli.options import YES, argument, flag
from novacron.cli.output.result import can_ask, confirmed, print_result
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError
from novacron.durable import write_durably
from novacron.parsing.text import format_count
from novacron.system import rights

if TYPE_CHECKING:
    from novacron import responses


MAX_FILE_BYTES: Final = 64 * 1024**2
MAX_NAMED_PER_KIND: Final = 50
"""Of records that need no command, such as those of thousands of VMs."""


def back_up_cluster(args: argparse.Namespace) -> int:
    path: Path = args.file
    with rights.as_writer(path):
        if os.path.lexists(path) and not (args.force and path.is_file()):
            remedy = "choose another file" + ("" if args.force else ", or add --force")
            raise ArgumentError(
                f"cannot write {path}", why="the file already exists", remedy=remedy
            )
    retrying, data = RetryingClient(args, warn), bytearray()
    part: responses.ClusterBackupPart = retrying.client.post("cluster/backup", {})
    while True:
        data += base64.b64decode(part["data"])
        if len(data) >= part["size_bytes"]:
            break
        if not part["data"]:
            raise NodeResponseError(
                "the backup is incomplete",
                why=f"the node sent {len(data)} of {part['size_bytes']} bytes",
                remedy="try again",
            )
        # Fetching a part is read-only, so retrying is safe.
        request = {"id": part["id"], "offset": len(data)}
        part = retrying.retry(partial(_fetch_backup_part, retrying, request))
    try:
        with rights.as_writer(path):
            write_durably(path, bytes(data))
    except OSError as exc:
        raise ArgumentError(f"cannot write {path}", why=exc.strerror or str(exc)) from exc
    summary = {"file": str(path), "size_bytes": len(data), "records": part["records"]}
    lacking = part.get("lacking", [])
    text = f"Saved {format_count(part['records'], 'record')} to {path}."
    text += _format_notes(
        "The file holds no secrets, so it lacks the following. Keep their secrets outside the cluster, to add them again after a restore:",
        lacking,
    )
    return print_result(args, summary | {"lacking": lacking}, text)


def _fetch_backup_part(retrying: RetryingClient, request: Mapping[str, object]) -> Any:
    return retrying.client.post("cluster/backup", request)


def restore_cluster(args: argparse.Namespace) -> int:
    try:
        with rights.as_reader(args.file), args.file.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as exc:
        raise ArgumentError(f"cannot read {args.file}", why=exc.strerror or str(exc)) from exc
    if len(data) > MAX_FILE_BYTES:
        raise ArgumentError(f"{args.file} is not a cluster backup", why="the file exceeds 64 MiB")
    client = client_for(args)
    request = {"id": _upload_backup(client, data), "with_tokens": args.with_tokens}
    if not args.yes:
        _confirm_restore(args, client.post("cluster/restore", request | {"dry_run": True}))
    response: responses.ClusterRestore = client.post("cluster/restore", request)
    return print_result(args, response, lambda: _format_restore_summary(response, "Restored"))


def _upload_backup(client: NodeClient, data: bytes) -> str:
    upload: responses.ClusterBackupUpload = client.post("cluster/restore/parts", {})
    step = upload["part_bytes"]
    for offset in range(0, len(data), step):
        part = base64.b64encode(data[offset : offset + step]).decode()
        client.post("cluster/restore/parts", {"id": upload["id"], "offset": offset, "data": part})
    return upload["id"]


def _confirm_restore(args: argparse.Namespace, plan: responses.ClusterRestore) -> None:
    print(_format_restore_summary(plan, "Would restore"), file=sys.stderr)
    if not can_ask(args):
        raise ArgumentError(
            "nothing was restored", why="cannot prompt for confirmation", remedy="add --yes"
        )
    if not confirmed("Restore?"):
        raise ArgumentError("nothing was restored", why="cancelled at the prompt")


def _format_restore_summary(response: responses.ClusterRestore, verb: str) -> str:
    restored = response["restored"]
    text = (
        f"{verb} {sum(restored.values())} of {format_count(response['records'], 'record')} in the backup of "
        f"{cell(response['created'])}."
    )
    text += "".join(f"\n  {cell(name)}: {count}" for name, count in sorted(restored.items()))
    text += _format_notes(
        "These would return:" if response.get("dry_run") else "These have returned:",
        response.get("revived", ()),
    )
    text += "".join(f"\nSkipped {cell(one)}" for one in response.get("conflicts", ()))
    if response["tokens_left_out"]:
        text += f"\nAPI tokens skipped because they may have been revoked since: {response['tokens_left_out']}. Use --with-tokens to restore them."
    if people := response.get("people_left_out"):
        text += f"\nUsers and groups skipped because they may have been removed since: {people}. They return only with --with-tokens, after --start-over or into a cluster that has none. If the state was lost, first remove the users and groups that you have added since."
    heading = "Neither the file nor the cluster has the following. Add again what you still need:"
    if not response.get("names_what_it_lacks"):
        heading = "The file is from an earlier release, and does not say what it lacks. No such file has the following, so add again what the cluster had:"
    return text + _format_notes(heading, response.get("lacking", ()))


def _format_notes(heading: str, notes: Sequence[responses.RecordNote]) -> str:
    lines, counts = [], Counter[str]()
    for note in notes:
        if note["command"]:
            lines += [f"  {cell(note['text'])}", f"    {cell(note['command'])}"]
            continue
        counts[note["kind"]] += 1
        if counts[note["kind"]] <= MAX_NAMED_PER_KIND:
            lines.append(f"  {cell(note['text'])}")
    lines += (
        f"  and {count - MAX_NAMED_PER_KIND} more of the {cell(kind)}"
        for kind, count in counts.items()
        if count > MAX_NAMED_PER_KIND
    )
    return "\n".join(["", heading, *lines]) if lines else ""


COMMANDS = [
    Command(
        "backup - Back up the cluster state to a file",
        "Save the cluster state to FILE, readable only by you: members, VMs, images, pools,\ncertificates and token hashes. The backup contains no disks and no keys, so it lacks backup targets,\nalert receivers and the like. The command names them, with the commands that add them again.",
        {"novacron cluster backup /mnt/backup/cluster-$(date +%F).backup": "run on any node"},
        back_up_cluster,
        argument("FILE", "backup file to write", type=Path),
        flag("--force", "replace FILE if it exists"),
    ),
    Command(
        "restore - Restore missing records from a backup",
        "Restore the records in FILE that are missing from the cluster state, for example after\n`cluster recover --start-over`. Existing records are kept, no VM is started, and revocations\nstay in effect. Backup schedules return paused. Shows what returns and what the file lacks, and\nasks for confirmation. FILE may be up to 64 MiB.",
        {"novacron cluster restore /mnt/backup/cluster-2026-05-01.backup": "run on a voter"},
        restore_cluster,
        argument("FILE", "file from `cluster backup`", type=Path),
        YES,
        flag(
            "--with-tokens",
            "also restore API tokens, users without their passwords, and the roles of groups, after --start-over or if the cluster has none; revoke again any revoked since the backup",
        ),
    ),
]
