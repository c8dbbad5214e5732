"""Builds the cluster status: the voters, the leader and the current fault tolerance."""

from __future__ import annotations

import trio

from novacron.cluster.state.bootstrap import START_OVER_COMMAND
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.etcd.engine import NO_STATE
from novacron.cluster.state.messages import About, Keepers
from novacron.cluster.state.service import DATA_MISSING, Service
from novacron.cluster.state.voters.core import MemberState, describe_fault_tolerance, has_quorum
from novacron.component import JsonObject
from novacron.errors import NovaCronError

MAX_NON_MEMBERS_QUERIED = 12
CONNECT_TIMEOUT_SECONDS = 1.0
_STANDALONE_REASON = "standalone node; the cluster state is in a local file"


async def cluster_status(service: Service) -> JsonObject:
    view, failures = (
        (await _external_status(service), [])
        if service.external
        else await _managed_status(service)
    )
    if service.mode.gossip_reason:
        view |= {"mode": "gossip", "why": service.mode.gossip_reason}
    elif view["mode"] == "raft" and (others := await service.mode.others_in_gossip()):
        names = ", ".join(sorted(map(service.display_name, others)))
        view |= {"mode": "hybrid", "why": f"{view['why']}; in gossip mode: {names}"}
    return view | {"why": "; ".join([view["why"], *failures])}


async def _managed_status(service: Service) -> tuple[JsonObject, list[str]]:
    """Return the status of a state hosted by the nodes, and a message per failing etcd."""
    rows = service.network.nodes()
    names = {row["node_id"]: row["name"] or row["node_id"][:8] for row in rows}
    keepers = service.voter_list.current
    if keepers is None:
        if service.embedded is None:
            return _build_status(
                "unknown", "no peer has reported where the cluster state is yet", [], [], "", ""
            ), []
        why = _STANDALONE_REASON if len(rows) < 2 else _why_not_bootstrapped(service)
        keepers = Keepers(0, 0, "embedded", (service.node_id,))
    elif keepers.engine == "embedded":
        why = "the cluster state is in a file on one node"
    else:
        why = f"etcd replicates the cluster state on {len(names.keys() & keepers.nodes)} of {len(rows)} nodes"
    members = [*keepers.nodes, *keepers.copies]
    for node in members:
        if node in service.network.members.removed:
            # A reinstalled host may have reused the name.
            names[node] = f"{service.network.members.name_of(node)} (removed)"
            why += f"; the next eligible node will replace {names[node]}"
    others = [row["node_id"] for row in rows if row["node_id"] not in members]
    reports = await _collect_reports(service, [*members, *others[:MAX_NON_MEMBERS_QUERIED]])
    seats = [
        MemberState(
            node,
            node in keepers.copies,
            True,
            0.0 if _is_member_up(keepers, node, reports) else 1.0,
        )
        for node in members
    ]
    leader = _find_leader(keepers, seats, reports)
    failures = [
        f"{'etcd' if keepers.engine == 'etcd' or _is_member_up(keepers, node, reports) else 'the state file'} on {names.get(node, node[:8])} is failing: {reports[node].failure}"
        for node in members
        if node in reports and reports[node].failure
    ]
    view = _build_status(
        "raft" if keepers.engine == "etcd" else "embedded",
        why,
        [_member_row(seat, names, reports.get(seat.node), leader) for seat in seats],
        [_non_member_row(node, names, reports.get(node)) for node in others],
        describe_fault_tolerance(seats, names, len(others)),
        next((about.next for about in reports.values() if about.leads and about.next), ""),
    )
    return view, failures


def _why_not_bootstrapped(service: Service) -> str:
    if service.is_founder:
        return "waiting for peers to report whether a cluster state already exists"
    return "the state is not shared: with external certificates, dwcp.ass.founder must be set on one node"


async def _collect_reports(service: Service, nodes: list[str]) -> dict[str, About]:
    reports = {service.node_id: service.status_report()}

    async def query_node(node: str) -> None:
        if service.network.session(node) is None:
            try:
                with trio.move_on_after(CONNECT_TIMEOUT_SECONDS):
                    await service.network.reach(node)
            except NovaCronError:
                return
        about = await service.voter_list.fetch_report(node)
        if about is not None:
            reports[node] = about

    async with trio.open_nursery() as nursery:
        for node in nodes:
            if node != service.node_id:
                nursery.start_soon(query_node, node)
    return reports


def _is_member_up(keepers: Keepers, node: str, reports: dict[str, About]) -> bool:
    about = reports.get(node)
    if about is None:
        return False
    # A member that runs but does not serve is up, and waiting for a quorum.
    return not about.failure.startswith(DATA_MISSING) and (
        keepers.engine == "embedded" or about.state != "down"
    )


def _find_leader(
    keepers: Keepers, seats: list[MemberState], reports: dict[str, About]
) -> str | None:
    if keepers.engine == "embedded":
        return keepers.nodes[0]
    if not has_quorum(seats):
        return None
    return next((seat.node for seat in seats if seat.up and reports[seat.node].leads), None)


def _member_row(
    seat: MemberState, names: dict[str, str], about: About | None, leader: str | None
) -> JsonObject:
    if not seat.up:
        state = "does not answer" if about is None else "down"
    else:
        state = "serves" if about is None or about.state != "runs" else "waits for the others"
    return {
        "node_id": seat.node,
        "name": names.get(seat.node, seat.node[:8]),
        "role": "copy" if seat.learner else "voter",
        "leads": seat.node == leader,
        "state": state,
        "version": about.version if about is not None else "",
    }


def _non_member_row(node: str, names: dict[str, str], about: About | None) -> JsonObject:
    why = "the node is unreachable or runs an older release" if about is None else about.why_not
    return {"node_id": node, "name": names.get(node, node[:8]), "cannot_vote": why}


async def _external_status(service: Service) -> JsonObject:
    """Return the status of an external etcd by querying each endpoint."""
    seats, rows, why = [], [], ""
    for engine in service.external:
        up, leads, version = False, False, ""
        try:
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                status = await engine.member.get_status()
                if status.leader and not await engine.has_state():
                    why = f"; {NO_STATE}: restore it, or run `{START_OVER_COMMAND}`"
            up, leads, version = True, status.leader == status.id, status.version
        except (StateError, trio.TooSlowError) as exc:
            why = f"; {exc}"
        seat = MemberState(engine.name, False, True, 0.0 if up else 1.0)
        seats.append(seat)
        rows.append(
            {
                "node_id": engine.name,
                "name": engine.name,
                "role": "voter",
                "leads": leads,
                "state": "serves" if up else "does not answer",
                "version": version,
            }
        )
    names = {seat.node: seat.node for seat in seats}
    reason = f"using the external etcd at dwcp.ass.endpoints{why}"
    return _build_status("raft", reason, rows, [], describe_fault_tolerance(seats, names, 0), "")


def _build_status(
    mode: str,
    why: str,
    voters: list[JsonObject],
    others: list[JsonObject],
    loss: str,
    next_step: str,
) -> JsonObject:
    return {
        "mode": mode,
        "why": why,
        "leader": next((row["name"] for row in voters if row["leads"]), None),
        "voters": voters,
        "others": others,
        "loss": loss,
        "next": next_step,
    }
