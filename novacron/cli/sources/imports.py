"""``novacron vm import SOURCE:VM``: choosing the VMs, and starting their import."""

from __future__ import annotations

import argparse
import os
import re
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.cli.client import NodeClient, ResourceMissingError
from novacron.cli.output.failure import print_error
from novacron.cli.output.result import is_quiet, print_note, print_result, print_warning
from novacron.cli.sources import import_options as options
from novacron.cli.sources import reports
from novacron.cli.sources.calls import SOURCE_TIMEOUT_SECONDS, source_path
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner
from novacron.cli.vm.arguments import drop_unset
from novacron.errors import ApiError
from novacron.system import exits, locales, rights
from novacron.vm.settings import NAME_PATTERN

if TYPE_CHECKING:
    from novacron import responses


def names_file(args: argparse.Namespace) -> bool:
    with rights.as_caller():
        return os.path.lexists(args.file) and not os.path.isdir(args.file)


def names_source(args: argparse.Namespace, client: NodeClient) -> bool:
    """Return whether the command's argument is meant as a source. An existing file wins."""
    source, colon, _ = args.file.partition(":")
    if not re.fullmatch(NAME_PATTERN, source) or names_file(args):
        return False
    return bool(colon or options.given(args, options.FOR_SOURCES) or _is_source(client, source))


def _is_source(client: NodeClient, name: str) -> bool | None:
    """None if the node does not tell."""
    with suppress(ApiError):
        listing: responses.SourceList = client.get("sources")
        return any(one["name"].lower() == name.lower() for one in listing["sources"])
    return None


def check_file_options(args: argparse.Namespace) -> None:
    """Raise ArgumentError if the import of a file has arguments that need a source."""
    if args.more:
        raise ArgumentError("cannot import several files at once", remedy="name one file")
    remedy = "import the file without that, or name a source's VM as SOURCE:VM"
    if re.fullmatch(NAME_PATTERN, args.file.partition(":")[0]):
        remedy += "; a file wins over a source of the same name"
    options.refuse(args, options.FOR_SOURCES, f"the file {args.file}", remedy)


def import_from_source(runner: TaskRunner, args: argparse.Namespace) -> int:
    source, vms = _chosen_vms(args)
    _check_options(args, is_wave=len(vms) != 1)
    path, request = f"{source_path(source)}/imports", _request(args, vms)
    runner.client.node = ""  # It is in the request, as calls on sources are not forwarded.
    runner.progress.show(f"inspecting the VMs at {source}")
    try:
        plan: responses.SourceImportPlan = runner.client.post(
            f"{path}/plan", request, timeout_seconds=SOURCE_TIMEOUT_SECONDS
        )
    except ResourceMissingError as error:
        if _is_source(runner.client, source) is not False:
            raise
        raise ArgumentError(
            f"cannot import {args.file}",
            why=f"no such file, and no source named {source}",
            remedy="check the path, or see `novacron source list`",
        ) from error
    runner.progress.close()
    if args.dry_run:
        print_result(args, plan, reports.format_plan(plan, args))
        return 0 if plan["possible"] else exits.FAILED
    if not plan["possible"] and not any(map(reports.is_ready, plan["vms"])):
        raise reports.refusal(plan)
    if not args.no_wait:
        print_note(args, reports.format_losses(plan))
        sys.stdout.flush()
    elif not is_quiet(args):
        print_warning(args, reports.format_losses(plan))  # Standard output is the task's id.

    def start(client: NodeClient) -> responses.TaskStarted:
        try:
            started: responses.TaskStarted = client.post(
                path, request, timeout_seconds=SOURCE_TIMEOUT_SECONDS
            )
        except KeyboardInterrupt:
            print("novacron: the import may still begin; see `novacron task list`", file=sys.stderr)
            raise
        return started

    status = runner.run([start], lambda task: reports.format_outcomes(task, plan))
    if args.no_wait and not plan["possible"]:  # No result will say so.
        print_error(reports.remainder(plan))
        return status or exits.FAILED
    return status


def _chosen_vms(args: argparse.Namespace) -> tuple[str, list[str]]:
    """Return the source, and the VMs that the arguments name; none with ``--tag`` or ``--all``."""
    try:
        first = locales.decode_argument(args.file)  # The parser leaves that, as it may be a file.
    except ValueError as exc:
        raise ArgumentError(
            f"cannot import {args.file}", why=str(exc), remedy="give the VM's id"
        ) from None
    named = [text.partition(":") for text in (first, *args.more)]
    source = named[0][0]
    if any(other.lower() != source.lower() for other, _, _ in named):
        raise ArgumentError(
            "the VMs of an import must be at one source", remedy=f"write each as {source}:VM"
        )
    vms = [vm for _, _, vm in named if vm]
    if args.all:
        options.refuse(args, ["tag"], "--all")
    if vms:
        remedy = f"write {source} alone, or leave that out"
        options.refuse(args, ["tag", "all"], "named VMs", remedy)
    if len(vms) < len(named) and not (args.tag or args.all):
        raise ArgumentError(
            f"no VM of {source} is chosen",
            remedy=f"write {source}:VM, or add --tag or --all; `novacron source list {source}` lists its VMs",
        )
    if len(set(args.tag or ())) > 1:
        raise ArgumentError("--tag takes one tag", remedy="import one tag after another")
    return source, list(dict.fromkeys(vms))


def _check_options(args: argparse.Namespace, *, is_wave: bool) -> None:
    options.refuse(args, ["network"], "a source", "use --map-network THERE=NETWORK")
    options.refuse(args, ["disk"], "a source")
    if args.trial:
        options.refuse(args, ["live", "limit"], "a trial, which copies nothing")
    else:
        options.refuse(args, ["keep"], "an import without --trial")
    if not args.live:
        options.refuse(args, options.FOR_SHUTDOWN, "an import without --live")
    if is_wave:
        options.refuse(args, ["name"], "several VMs")


def _request(args: argparse.Namespace, vms: list[str]) -> dict[str, object]:
    networks = dict(args.map_network or ())
    for there, here in args.map_network or ():
        if networks[there] != here:
            raise ArgumentError(f"--map-network maps {there} twice", remedy="keep one of the two")
    return drop_unset(
        {
            "vms": vms or None,
            "tag": args.tag[0] if args.tag else None,
            "all": args.all or None,
            "node": args.at_node or None,
            "staging_pool": args.staging_pool,
            "live": args.live,
            "trial": args.trial,
            "name": args.name,
            "pool": args.pool,
            "network_map": [{"source": there, "network": here} for there, here in networks.items()],
            "cpus": args.cpus,
            "memory_bytes": args.memory,
            "limit_bytes_per_second": args.limit,
            "shutdown_seconds": args.shutdown_timeout,
            "power_off": args.power_off,
            "parallel": args.parallel,
            "trial_seconds": args.keep,
        }
    )
