"""What ``vm edit``, ``vm list`` and ``vm show`` say about growing a running VM."""

from __future__ import annotations

from argparse import Namespace
from functools import partial
from typing import TYPE_CHECKING, cast

from novacron.cli.calls import Call, quote_segment
from novacron.cli.output.failure import print_error
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell
from novacron.cli.task_progress import EXIT_FAILED, TaskFailedError, TaskRunner, task_error
from novacron.parsing.text import format_count, format_size

if TYPE_CHECKING:
    from novacron import responses


class EditCall(Call["responses.Vm"]):
    """An edit that waits for its VM to grow, and fails if the guest has not got or used it all."""

    def __call__(self, args: Namespace) -> int:
        [send], _ = self.prepare(args)
        with TaskRunner(args) as runner:
            vm = await_growth(runner, send(runner.client))
        assert not isinstance(self.show, str)
        print_result(args, vm, partial(self.show, args, vm))
        if failures := growth_failures(vm):
            print_error(incomplete_growth_error(vm["name"], failures))
        return EXIT_FAILED if failures else 0


def await_growth(runner: TaskRunner, edited: responses.Vm) -> responses.Vm:
    """Return the response to an edit as it is once the VM has grown. Raises ApiError."""
    if not (id := edited.get("growth_task")):
        return edited
    task = runner.wait_for(runner.follower.get(f"tasks/{quote_segment(id)}"))
    if task["state"] != "done":
        raise task_error(task)
    vm: responses.Vm = runner.follower.get(f"vms/{quote_segment(edited['id'])}")
    vm["grown"] = cast("responses.GrowthResult", task["result"])
    if notes := [note for note in edited.get("notes", ()) if id[:8] not in note]:
        vm["notes"] = notes
    return vm


def growth_failures(edited: responses.Vm) -> list[str]:
    return edited["grown"].get("failed", []) if edited.get("grown") else []


def incomplete_growth_error(subject: str, failures: list[str]) -> TaskFailedError:
    return TaskFailedError(
        f"the growth of {cell(subject)} is incomplete",
        why="\n".join(map(cell, failures)),
        remedy="the new size is saved: check the guest and repeat the command, "
        "or get all of it with `novacron vm restart`",
    )


def _format_amounts(cpus: int | None, memory_bytes: int | None) -> str:
    parts = [format_count(cpus, "vCPU")] if cpus else []
    return " and ".join(
        [*parts, f"{format_size(memory_bytes)} of memory"] if memory_bytes else parts
    )


def pending_size(vm: responses.VmSummary) -> str:
    """Return the part of the VM's size that the running guest does not have yet, if any."""
    amounts = _format_amounts(
        vm["cpus"] if "running_cpus" in vm else None,
        vm["memory_bytes"] if "running_memory_bytes" in vm else None,
    )
    return amounts and f"{amounts} at its next start"


def growth_lines(vm: responses.Vm) -> list[str]:
    """Return what an edit has added at once, what the guest has made of it, and what waits."""
    lines, growth = [], vm.get("growth")
    if growth and (grown := vm.get("grown")):
        if added := _format_amounts(grown["added_cpus"], grown["added_memory_bytes"]):
            size = _format_amounts(growth["cpus"], growth["memory_bytes"])
            lines.append(f"added {added}; the VM now has {size}")
        if online := _format_amounts(grown["online_cpus"], grown["online_memory_bytes"]):
            lines.append(f"the guest has {online} online")
        # What has failed is the command's error. Release 290191266 has only the warning.
        lines += [grown["guest_advice"], "" if grown.get("failed") else grown.get("warning", "")]
    lines += vm.get("notes", ())
    lines += growth["pending"] if growth else ()
    return [cell(line) for line in lines if line]


def growth_fields(vm: responses.Vm) -> dict[str, object]:
    """Return the fields of ``vm show`` about the VM's size. None hides a field."""
    fields: dict[str, object] = {
        "max_cpus": vm.get("max_cpus") or None,
        "max_memory_bytes": vm.get("max_memory_bytes") or None,
    }
    if cpus := vm.get("running_cpus"):
        fields |= {"cpus": f"{cpus} ({vm['cpus']} at the next start)", "running_cpus": None}
    if memory_bytes := vm.get("running_memory_bytes"):
        size = f"{format_size(memory_bytes)} ({format_size(vm['memory_bytes'])} at the next start)"
        fields |= {"memory_bytes": size, "running_memory_bytes": None}
    if growth := vm.get("growth"):
        room = []
        if growth["max_cpus"] > growth["cpus"]:
            room.append(format_count(growth["max_cpus"], "vCPU"))
        if growth["max_memory_bytes"] > growth["memory_bytes"] and growth["free_memory_slots"]:
            step, slots = format_size(growth["memory_step_bytes"]), growth["free_memory_slots"]
            room.append(
                f"{format_size(growth['max_memory_bytes'])} of memory (in multiples of {step}; "
                f"{format_count(slots, 'slot')} free)"
            )
        fields["growth"] = f"up to {' and '.join(room)}" if room else "none before the next start"
        if plugged_bytes := growth.get("plugged_memory_bytes"):
            usable_bytes, total = growth.get("usable_memory_bytes"), growth["memory_bytes"]
            use = f"does not report how much of its {format_size(total)} it can use"
            if usable_bytes is not None:
                use = f"can use {format_size(usable_bytes)} of its {format_size(total)}"
            fields["hot_plugged"] = f"{format_size(plugged_bytes)}; the guest {use}"
        fields["pending"] = ". ".join(growth["pending"])
    return fields
