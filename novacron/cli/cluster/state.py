"""``novacron cluster``: status and recovery of the cluster state."""

from __future__ import annotations

import argparse
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from novacron.cli.calls import Call, Start
from novacron.cli.client import NodeClient, client_for
from novacron.cli.client_errors import (
    NodeBusyError,
    NodeDeniedError,
    NodeRefusedError,
    ResourceMissingError,
)
from novacron.cli.cluster import addresses, backup, cpu, self_test, setup, shutdown
from novacron.cli.cluster.maintain import command as maintain
from novacron.cli.command import POLLED, Command, Group
from novacron.cli.options import flag
from novacron.cli.output.progress import format_seconds
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import cell, table
from novacron.cli.times import format_time
from novacron.cli.vm.check import fetch_checks
from novacron.parsing.text import format_count

if TYPE_CHECKING:
    from novacron import responses


_VM_FIELDS: tuple[str, ...] = (
    "id",
    "name",
    "node",
    "state",
    "why",
    "on_node_loss",
    "exposed",
    "replica",
)
_VM_FIELDS += ("fence", "fence_seconds", "fence_risk")
_IN_TABLE = ("failover", "replica")


def _recovery_request(args: argparse.Namespace) -> dict[str, bool]:
    # Older nodes reject start_over.
    start_over = {"start_over": True} if args.start_over else {}
    return {"others_stay_off": args.others_stay_off, **start_over}


def _format_scrubbed(args: argparse.Namespace, task: responses.Task) -> str:
    node = cell(task["subject"])
    if task["result"].get("files"):
        return f"erased the unencrypted secrets from etcd's files on {node}"
    return f"etcd has no file with unencrypted secrets on {node}"


def show_cluster_status(args: argparse.Namespace) -> int:
    client = client_for(args)
    cluster: responses.ClusterView = client.get("cluster")
    document: dict[str, object] = {**cluster}
    vms: list[responses.VmSummary] = []
    waiting: list[responses.VmSummary] = []
    losses: list[responses.NodeLoss] = []
    pool_risks: list[str] = []
    failing: list[responses.VmCheck] = []
    # Show the status even if listing VMs is denied or fails.
    with suppress(NodeBusyError, NodeDeniedError, ResourceMissingError, NodeRefusedError):
        listed: responses.ClusterVms = client.get("cluster/vms")
        every = listed["vms"] + listed["elsewhere"]
        vms = [vm for vm in every if vm.get("replica") or vm.get("on_node_loss") == "restart"]
        document["vms"] = [{name: vm.get(name) for name in _VM_FIELDS} for vm in vms]
        waiting = sorted((vm for vm in every if vm.get("failover_wait")), key=lambda vm: vm["name"])
        document["waits"] = [
            {"id": vm["id"], "name": vm["name"], "node": vm.get("node"), **vm["failover_wait"]}
            for vm in waiting
        ]
        checks = _fetch_failing(client)
        document["failing"] = failing = checks["vms"]
        document["forecast"] = losses = checks.get("forecast") or _fetch_forecast(client)
        if any(map(_is_on_older_node, vms)):
            pools: responses.PoolList = client.get("pools")
            pool_risks = [risk for one in pools["pools"] if (risk := one.get("fence_risk"))]
    blocks = (
        _format_cluster(args, cluster),
        _format_waits(waiting) if waiting else "",
        _format_failover_vms(vms, losses, pool_risks, failing) if vms else "",
        "\n".join(_format_node_failure_forecast(node) for node in losses if node["vms"]),
        _format_other_promises(failing),
    )
    return print_result(args, document, "\n\n".join(filter(None, blocks)))


def _fetch_failing(client: NodeClient) -> responses.VmChecks:
    with suppress(NodeBusyError, NodeRefusedError, ResourceMissingError):
        return fetch_checks(client, "failing=true")
    # Release 290191266 lacks the route. The table then has only the list and the forecast.
    return {"ok": True, "vms": [], "unchecked": []}


def _fetch_forecast(client: NodeClient) -> list[responses.NodeLoss]:
    forecast: responses.LossForecast = client.get("cluster/forecast")
    return forecast["nodes"]


def _format_other_promises(failing: list[responses.VmCheck]) -> str:
    """Count the VMs that lack something which the table of fail-over does not show."""
    count = sum(
        any(not one["holds"] and one["kind"] not in _IN_TABLE for one in vm["promises"])
        for vm in failing
    )
    text = f"Something else that was asked for does not hold for {format_count(count, 'VM')}"
    return f"{text}; see `novacron vm check --failing`." if count else ""


def _format_cluster(args: argparse.Namespace, cluster: responses.ClusterView) -> str:
    lines = [f"{cell(cluster.get('mode'))}: {cell(cluster.get('why'))}"]
    if cluster.get("mode") == "gossip":
        lines.append("No VM fails over to this node; VMs arrive only by migration.")
    if cluster.get("loss"):
        lines.append(f"If a node is lost: {cell(cluster['loss'])}.")
    authority = cluster.get("authority")
    if authority and authority.get("holders"):
        lines.append(f"The CA key is on {cell(authority['holders'])}.")
    if authority and authority.get("warning"):
        lines.append(f"Warning: {cell(authority['warning'])}.")
    if cluster.get("next"):
        lines.append(f"Next: {cell(cluster['next'])}")
    rows = [
        [one["name"], _role_of(one), one["state"], one.get("version")]
        for one in cluster.get("voters", ())
    ]
    if rows:
        lines += ["", table(("node", "role", "state", "version"), rows)]
    if others := [one for one in cluster.get("others", ()) if one.get("cannot_vote")]:
        lines += ["", "Nodes that cannot vote:"]
        lines += [f"  {cell(one['name'])}: {cell(one['cannot_vote'])}" for one in others]
    return "\n".join(lines)


def _role_of(member: responses.VoterView) -> str:
    # The API's released word for a learner is "copy", which the manual uses for sites.
    return "leader" if member["leads"] else "learner" if member["role"] == "copy" else "voter"


def _format_waits(vms: list[responses.VmSummary]) -> str:
    """Format what the fail-over of each of the *vms* waits for, and until when."""
    rows = []
    for vm in vms:
        wait = vm["failover_wait"]
        at = format_time(wait["until"], precise=True) if wait["until"] else None
        # The end of a lease is its event.
        ends = (
            at if at and wait["kind"] == "lease" else ", or ".join(filter(None, (at, wait["ends"])))
        )
        rows.append([vm["name"], wait["kind"], wait["what"], ends])
    return table(("vm", "wait", "waits for", "until"), rows, optional=["waits for"], wrap_last=True)


def _format_node_failure_forecast(node: responses.NodeLoss) -> str:
    """Summarize how many of *node*'s fail-over VMs would restart elsewhere if it failed."""
    waiting = [cell(vm["name"]) for vm in node["vms"] if not vm["restarts_on"]]
    count = len(node["vms"])
    text = f"If {cell(node['name'])} fails: {count - len(waiting)} of {count} fail-over VMs restart"
    return f"{text}; cannot restart {', '.join(waiting)}." if waiting else f"{text}."


def _is_on_older_node(vm: responses.VmSummary) -> bool:
    """Release 290191266 and older name no fence for a VM that would fail over in its pool."""
    return not (vm.get("fence") or vm.get("replica") or vm.get("exposed") or vm.get("stranded"))


def _format_failover_vms(
    vms: list[responses.VmSummary],
    losses: list[responses.NodeLoss],
    pool_risks: list[str],
    failing: list[responses.VmCheck],
) -> str:
    """Format what would happen to each fail-over or replicated VM if its node failed."""
    rows, notes, risks = [], [], dict[str, list[str]]()
    # The forecast also has a stopped VM that stays with its node, which breaks no promise.
    reasons = {vm["id"]: vm["why"] for node in losses for vm in node["vms"]}
    broken = {(vm["id"], one["kind"]): one["why"] for vm in failing for one in vm["promises"]}
    for vm in sorted(vms, key=lambda vm: vm["name"].lower()):
        replica, loss = vm.get("replica"), "none"
        if replica:
            at = replica["copied_at"]
            loss = f"the last {format_seconds(max(0.0, time.time() - at))}" if at else "all"
        elif risk := vm.get("fence_risk"):
            loss = "possible"
            risks.setdefault(risk, []).append(vm["name"])
        elif pool_risks and _is_on_older_node(vm):
            loss = "possible"
            for risk in pool_risks:
                risks.setdefault(f"if its disks are there, {risk}", []).append(vm["name"])
        down = vm["state"] == "unknown"
        why = (
            vm["why"]
            if down
            else broken.get((vm["id"], "failover")) or reasons.get(vm["id"], vm.get("exposed"))
        )
        fate = "restarts" if vm.get("on_node_loss") == "restart" and not why else "waits"
        holder = replica and replica.get("node")
        rows.append([vm["name"], vm.get("node"), fate, holder, _format_fence(vm), loss])
        if why:
            waits = "waits" if down else "would wait for its node"
            notes.append(f"{cell(vm['name'])} {waits}: {cell(why)}")
        if behind := replica and (broken.get((vm["id"], "replica")) or replica.get("why")):
            notes.append(f"the replica of {cell(vm['name'])} is behind: {cell(behind)}")
    notes += [f"{cell(', '.join(names))}: {cell(risk)}" for risk, names in risks.items()]
    heads = ("vm", "node", "on failure", "replica", "fence", "data loss")
    return "\n".join([table(heads, rows), *notes])


def _format_fence(vm: responses.VmSummary) -> str | None:
    if seconds := vm.get("fence_seconds"):
        return f"{vm['fence']}, up to {seconds:.0f} s"
    return vm.get("fence")


COMMANDS = [
    Group(
        "cluster - Create, join, inspect or recover a cluster",
        "Create or join a cluster, and inspect, back up or recover the cluster state. The default action is `status`.",
        {"novacron cluster status": "show the voters and the effect of losing a node"},
        Command(
            "status - Show the quorum and fail-over readiness",
            "Show the cluster mode and its reason, the voters and the leader, the effect of losing a node,\nwhy the other nodes are not voters, and what each fail-over waits for until when.",
            {
                "novacron cluster status": "run on any node",
                "novacron cluster status --json | jq -r .leader": "for scripts",
            },
            show_cluster_status,
            watch=POLLED,
        ),
        Command(
            "recover - Recover the cluster state after losing the quorum",
            "Continue with this node as the only voter, using its copy of the cluster state, after most\nvoters are permanently lost. The last changes before the loss may be missing. Nodes that\nreturn receive a new copy.",
            {
                "novacron cluster recover --others-stay-off": "on the surviving node",
                "novacron cluster recover --start-over --others-stay-off": "if no node has the state",
            },
            Call("POST /cluster/recover", _format_cluster, _recovery_request),
            flag(
                "--others-stay-off",
                "confirm that the lost nodes are powered off, not just partitioned",
            ),
            flag(
                "--start-over",
                "create a new cluster state from this node's copy of the records, if no node has the state",
            ),
            exit_codes={"1": "recovery is unnecessary or unsafe; nothing was changed"},
        ),
        Command(
            "scrub - Erase unencrypted secrets from etcd's files after an upgrade",
            "Erase the backup and Ceph secrets that earlier releases left unencrypted in the files of this\nnode's etcd. Run it on one node after another, voters first. It writes up to 64 MB to etcd's log\nand restarts etcd twice. VMs keep running, but the fail-over from a node that is lost meanwhile\ntakes ten minutes.",
            {"novacron cluster scrub": "on each node where `novacron doctor` recommends it"},
            Start("POST /cluster/scrub", _format_scrubbed),
        ),
        *addresses.CLUSTER_COMMANDS,
        *cpu.COMMANDS,
        *backup.COMMANDS,
        *self_test.COMMANDS,
        *shutdown.COMMANDS,
        *maintain.COMMANDS,
        *setup.COMMANDS,
        default="status",
    )
]
