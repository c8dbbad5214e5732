"""The plan and the result of an import from a source, as text."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from novacron.cli.output.tables import cell
from novacron.cli.sources.calls import format_section
from novacron.cli.stored import ArgumentError
from novacron.cli.times import format_time
from novacron.cli.vm.foreign import format_hardware
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from novacron import responses


def _is_skipped(vm: responses.PlannedSourceVm) -> bool:
    return bool(vm["imported_as"] and not vm["needs"] and not vm["plan"])


def is_ready(vm: responses.PlannedSourceVm) -> bool:
    return vm["plan"] is not None and not vm["needs"]


def _losses(vm: responses.PlannedSourceVm) -> list[str]:
    return vm["plan"]["not_carried_over"] if vm["plan"] else []


def format_plan(plan: responses.SourceImportPlan, args: argparse.Namespace) -> Iterator[str]:
    """Yield the lines of a dry run, with the VMs in the order of their import."""
    for number, vm in enumerate(plan["vms"]):
        name = cell(f"{plan['source']}:{vm['name']}")
        if number:
            yield ""
        if _is_skipped(vm):
            yield f"would skip {name}, which is here as {cell(vm['imported_as'])}"
            continue
        action = "boot a trial of" if args.trial else "import"
        if args.live and vm["state"] != "stopped":
            action = "shut down and import"
        if vm["plan"] is None:
            yield f"cannot import {name}"
        else:
            node = cell(vm.get("node") or plan["node"])  # Release 290191266 has one for all.
            new = f"{name} as {cell(vm['plan']['name'])}"
            yield f"cannot import {new} yet" if vm["needs"] else f"would {action} {new} on {node}"
            yield format_hardware(vm["plan"], with_files=False)
        yield from format_section("not carried over", _losses(vm))
        yield from format_section("warnings", vm["warnings"])
        yield from format_section("needs first", vm["needs"])


def refusal(plan: responses.SourceImportPlan) -> ArgumentError:
    """Return the error for a *plan* that is not possible."""
    vms, is_wave = plan["vms"], len(plan["vms"]) > 1
    needs = [f"{vm['name']}: {need}" if is_wave else need for vm in vms for need in vm["needs"]]
    subject = f"{plan['source']}:{vms[0]['name']}" if len(vms) == 1 else f"from {plan['source']}"
    return ArgumentError(
        f"cannot import {cell(subject)}",
        why="\n".join(map(cell, needs)),
        remedy="nothing was changed; fix that, and run the command again",
    )


def remainder(plan: responses.SourceImportPlan) -> ArgumentError:
    """Return the error for the VMs that an import leaves at their source."""
    left = format_count(sum(bool(vm["needs"]) for vm in plan["vms"]), "VM")
    return ArgumentError(
        f"the import leaves {left} at {cell(plan['source'])}",
        why=refusal(plan).why,
        remedy="fix the cause, and run the command again",
    )


def format_losses(plan: responses.SourceImportPlan) -> Iterator[str]:
    """Yield what the operator must know before a VM stops."""
    for vm in plan["vms"]:
        if vm["needs"]:
            yield f"leaving {cell(vm['name'])} at {cell(plan['source'])}"
            continue
        yield from format_section(f"not carried over from {cell(vm['name'])}", _losses(vm))
        yield from format_section(f"warnings about {cell(vm['name'])}", vm["warnings"])


def format_outcomes(task: responses.Task, plan: responses.SourceImportPlan) -> str:
    """Return what became of each VM, without the losses that *plan* has listed before."""
    result = cast("responses.SourceImportResult", task["result"])
    listed = {(vm["name"], text) for vm in plan["vms"] for text in _losses(vm) + vm["warnings"]}
    lines: list[str] = []
    for vm in result["vms"]:
        if vm.get("needs"):
            continue  # The task's error follows, and names it with its needs.
        lines.append(_format_outcome(vm, result["source"]))
        for title, texts in (
            ("not carried over", vm["not_carried_over"]),
            ("warnings", vm["warnings"]),
        ):
            new = [text for text in texts if (vm["source_vm"], text) not in listed]
            lines += format_section(title, new, 2)
    if running := [vm["name"] for vm in result["vms"] if vm["state"] == "running"]:
        command = f"novacron vm show {cell(running[0]) if len(running) == 1 else 'NAME'}"
        lines.append(
            f"`{command}` shows the progress of the copy; keep the source up until it ends"
        )
    return "\n".join(lines)


def _format_outcome(vm: responses.SourceVmOutcome, source: str) -> str:
    name, origin = cell(vm["name"]), cell(f"{source}:{vm['source_vm']}")
    on = f" on {cell(node)}" if (node := vm.get("node")) else ""
    match vm["state"]:
        case "running":
            return f"started {name} from {origin}{on}"
        case "stopped":
            return f"imported {name} from {origin}{on}; start it with `novacron vm start {name}`"
        case "trial":
            until = f" at {format_time(vm['expires_at'])}" if vm["expires_at"] else " later"
            return (
                f"started {name}, a trial of {origin} whose NICs reach nothing\n"
                f"`novacron vm show {name}` reports the names and addresses that its guest comes up with\n"
                f"it is discarded{until}, or by `novacron vm import {name} --cancel`"
            )
        case "skipped":
            return f"skipped {origin}: {cell(vm['why'])}"
    return f"failed to import {origin}"  # The task's error follows, and says why.
