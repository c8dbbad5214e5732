"""``novacron vm import NAME --cancel`` and ``--limit``, for an import that is under way."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import quote_segment
from novacron.cli.client import NodeClient
from novacron.cli.dry_runs import plan_or_unknown, print_refusals, show_before_question
from novacron.cli.output.plans import plan_lines
from novacron.cli.output.progress import format_size
from novacron.cli.output.result import can_ask, confirmed, print_result
from novacron.cli.output.tables import cell
from novacron.cli.sources import import_options as options
from novacron.cli.sources.calls import source_path
from novacron.cli.stored import ArgumentError
from novacron.cli.task_progress import TaskRunner
from novacron.vm.settings import FULL_NAME_PATTERN

if TYPE_CHECKING:
    from novacron import responses


def changes_limit(args: argparse.Namespace) -> bool:
    """Return whether the command has a name and ``--limit``, and nothing that describes an import."""
    describing = options.FOR_FILES + options.FOR_NEW_VMS + options.FOR_SOURCES
    is_name = re.fullmatch(FULL_NAME_PATTERN, args.file.partition("@")[0]) is not None
    return is_name and not args.more and options.given(args, describing) == ["--limit"]


def limit_import(runner: TaskRunner, args: argparse.Namespace) -> int:
    options.refuse(args, ["dry_run"], "a change of the rate limit")
    path = f"vms/{quote_segment(args.file)}/import/limit"
    copy: responses.LiveImportView = runner.client.post(
        path, {"limit_bytes_per_second": args.limit}
    )
    rate = copy["limit_bytes_per_second"]
    limit = f"is limited to {format_size(rate)}/s" if rate else "has no rate limit"
    return print_result(args, copy, f"the copy of {cell(args.file)} {limit}")


def cancel_import(runner: TaskRunner, args: argparse.Namespace) -> int:
    options.refuse(args, options.FOR_FILES + options.FOR_NEW_VMS + options.FOR_SOURCES, "--cancel")
    if args.more:
        raise ArgumentError("--cancel takes one VM", remedy="cancel one import after another")
    vm = _find_vm(runner.client, args.file)
    preview: responses.ImportCancellation = runner.client.get(f"vms/{quote_segment(vm)}/import", "")
    # By id, in case the name has meanwhile passed to another VM.
    keeping = f"vms/{quote_segment(preview['id'])}/import"
    discarding = f"{keeping}?discard_writes=true"
    ask_plan = partial(plan_or_unknown, runner.client, "DELETE", discarding)
    if args.dry_run:
        text = f"would {'end' if preview['trial'] else 'cancel'} {_subject(preview)}"
        plan = ask_plan()
        lines = [text, _format_writes(preview), *plan_lines(plan)]
        print_result(args, {**preview, "plan": plan}, lines)
        return print_refusals([plan])
    discards = args.yes or (preview["has_written"] and _confirm_loss(args, preview, ask_plan))
    path = discarding if discards else keeping
    return runner.run([lambda client: client.delete(path)], _format_cancelled)


def _find_vm(client: NodeClient, text: str) -> str:
    """Return the VM here that *text* names, by itself or as the ``SOURCE:VM`` of its import."""
    name, colon, source_vm = text.partition(":")
    if not colon:
        return text
    source: responses.Source = client.get(source_path(name), "")
    found = [one["vm_id"] for one in source["imports"] if one["source_vm"] == source_vm]
    if len(found) != 1:
        raise ArgumentError(
            f"{text} has {'several imports' if found else 'no unfinished import'}",
            remedy=f"name the VM here; `novacron source show {name}` lists the imports",
        )
    return found[0]


def _confirm_loss(
    args: argparse.Namespace,
    preview: responses.ImportCancellation,
    ask_plan: Callable[[], responses.Plan],
) -> bool:
    """Return whether writes are to be discarded; raise ArgumentError if the person has not agreed."""
    if preview["trial"]:
        return False  # The node discards those of a trial unasked.
    what, writes = f"{_subject(preview)} was not cancelled", _format_writes(preview)
    if not can_ask(args):
        raise ArgumentError(what, why=writes, remedy="add --yes to discard that")
    show_before_question(args, ask_plan())
    print(writes, file=sys.stderr)
    if not confirmed(f"Delete {cell(preview['name'])}, and discard that?"):
        raise ArgumentError(what, remedy="copy what you need out of the guest first")
    return True


def _subject(one: responses.ImportCancellation) -> str:
    origin = f"{one['source']}:{one['source_vm']}"
    return cell(f"the {'trial' if one['trial'] else 'import'} of {origin} as {one['name']}")


def _format_writes(one: responses.ImportCancellation) -> str:
    if not one["has_written"]:
        return "the guest has written nothing here"
    if one["written_bytes"] is None:
        return "the guest may have written data here, which the original lacks"
    return (
        f"the guest has written {format_size(one['written_bytes'])} here, which the original lacks"
    )


def _format_cancelled(task: responses.Task) -> str:
    result = cast("responses.ImportCancellation", task["result"])
    if result["trial"]:
        return f"ended {_subject(result)}\n{cell(result['going_back'])}"
    lines = f"cancelled {_subject(result)}", _format_writes(result), cell(result["going_back"])
    return "\n".join(lines)
