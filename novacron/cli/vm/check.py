"""``novacron vm check``, and the promises in ``vm show``."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import ResourceMissingError
from novacron.cli.command import Command
from novacron.cli.current_project import shortener
from novacron.cli.options import argument, flag
from novacron.cli.output.result import print_result, print_warning
from novacron.cli.output.tables import cell, table
from novacron.cli.vm.arguments import fetch_vm
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.text import format_count
from novacron.system import exits

if TYPE_CHECKING:
    from novacron import responses

TIMEOUT_SECONDS: Final = hang_timeout(30.0)
"""The node asks every other, twice."""
IDS_PER_REQUEST: Final = 100


def fetch_checks(client: NodeClient, query: str = "") -> responses.VmChecks:
    path = "cluster/vm-checks" + (query and f"?{query}")
    try:
        checks: responses.VmChecks = client.get(path, "", timeout_seconds=TIMEOUT_SECONDS)
    except ResourceMissingError as error:
        if not error.what.startswith("there is nothing at"):
            raise
        raise ResourceMissingError(
            f"the node at {client.address} cannot check VMs",
            why="the node runs an older release",
            remedy="upgrade the node, or connect to an upgraded node with --address",
        ) from error
    return checks


def _fetch_named(client: NodeClient, names: list[str]) -> responses.VmChecks:
    known = {vm["id"]: vm["name"] for vm in (fetch_vm(client, name) for name in names)}
    ids, vms, unchecked = [*known], [], []
    for start in range(0, len(ids), IDS_PER_REQUEST):
        some = ",".join(ids[start : start + IDS_PER_REQUEST])
        part = fetch_checks(client, f"list_targets=true&ids={some}")
        vms += part["vms"]
        unchecked += part["unchecked"]
    found = {vm["id"] for vm in vms}
    unchecked += [f"no node reports {name}" for id, name in known.items() if id not in found]
    return {"ok": all(vm["ok"] for vm in vms), "vms": vms, "unchecked": [*dict.fromkeys(unchecked)]}


def check_vms(args: argparse.Namespace) -> int:
    client = client_for(args)
    if args.names:
        checks = _fetch_named(client, args.names)
        if args.failing:
            checks["unchecked"] = _unchecked(checks)
            checks["vms"] = [vm for vm in checks["vms"] if not vm["ok"]]
    else:
        checks = fetch_checks(
            client, "list_targets=true" + ("&failing=true" if args.failing else "")
        )
    print_result(args, checks, lambda: _format_checks(client, checks))
    unchecked = _unchecked(checks)
    print_warning(args, [f"not checked: {cell(why)}" for why in unchecked])
    if not checks["ok"]:
        return exits.FAILED
    return exits.DEGRADED if unchecked else exits.OK


def _unchecked(checks: responses.VmChecks) -> list[str]:
    of_vms = (why for vm in checks["vms"] for why in vm["unchecked"])
    return [*dict.fromkeys([*checks["unchecked"], *of_vms])]


def _format_checks(client: NodeClient, checks: responses.VmChecks) -> Iterator[str]:
    vms = checks["vms"]
    short = shortener(client, [vm["name"] for vm in vms])
    promises = [(vm, promise) for vm in vms for promise in vm["promises"]]
    if promises:
        rows = [[short(vm["name"]), one["holds"], one["text"]] for vm, one in promises]
        yield table(("vm", "holds", "promise"), rows, wrap_last=True)
        yield ""
    for vm, one in promises:
        if not one["holds"]:
            yield describe_broken(vm["name"], one)
            if one["remedy"]:
                yield f"  {cell(one['remedy'])}"
    if failing := sum(not vm["ok"] for vm in vms):
        yield f"something that was asked for does not hold for {format_count(failing, 'VM')}"
    elif _unchecked(checks):
        yield "nothing is known to be broken, but not all could be checked"
    elif vms and not promises:
        yield "nothing was asked for: no fail-over, backup, protection, start order or port"
    else:
        yield "all that was checked holds"


def describe_broken(vm: str, promise: responses.VmPromise) -> str:
    return f"{cell(vm)}: {cell(promise['text'].partition(': ')[0])}: {cell(promise['why'])}"


def promise_fields(vm: responses.Vm) -> dict[str, object]:
    """Return the promises as ``vm show`` lists them."""
    shown = [
        {"holds": one["text"]}
        if one["holds"]
        else {"broken": one["text"], "why": one["why"], "remedy": one["remedy"]}
        for one in vm.get("promises", ())
    ]
    return {"promises": shown}


COMMANDS = [
    Command(
        "check - Check that what was asked for VMs holds",
        "Check fail-over, replicas, backups, copies at other sites, protection from deletion, autostart,\nstart order, affinity and published ports against the facts, on all nodes. What could not be\nchecked is named on standard error.",
        {
            "novacron vm check": "all VMs",
            "novacron vm check db web": "",
            "novacron vm check --failing --json": "for monitoring",
        },
        check_vms,
        argument("NAME", "VM names (default: all)", dest="names", nargs="*"),
        flag("--failing", "only the VMs for which something does not hold"),
        exit_codes={
            "1": "something that was asked for does not hold",
            "3": "nothing is known to be broken, but not all could be checked",
        },
    )
]
