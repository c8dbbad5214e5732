"""Builds the cluster status: the voters, the leader and the current fault tolerance."""

from __future__ import annotations

import trio

from novacron.cluster.state.errors import StateError
from novacron.cluster.state.etcd.engine import NO_STATE
from novacron.cluster.state.founding import START_OVER
from novacron.cluster.state.messages import About, Keepers
from novacron.cluster.state.service import DATA_MISSING, Service
from novacron.cluster.state.voters.core import Seat, has_majority, loss
from novacron.component import JsonObject
from novacron.errors import NovaCronError

MOST_OTHERS = 12
REACHED_WITHIN = 1.0
_ALONE = "standalone node; the cluster state is in a local file"


async def describe(service: Service) -> JsonObject:
    view, failures = (
        (await _outside(service), []) if service.outside else await _among_nodes(service)
    )
    if service.mode.why_gossip:
        view |= {"mode": "gossip", "why": service.mode.why_gossip}
    elif view["mode"] == "raft" and (others := await service.mode.others_in_gossip()):
        names = ", ".join(sorted(map(service.name_of, others)))
        view |= {"mode": "hybrid", "why": f"{view['why']}; in gossip mode: {names}"}
    return view | {"why": "; ".join([view["why"], *failures])}


async def _among_nodes(service: Service) -> tuple[JsonObject, list[str]]:
    """Return the status of a state hosted by the nodes, and a message per failing etcd."""
    rows = service.network.nodes()
    names = {row["node_id"]: row["name"] or row["node_id"][:8] for row in rows}
    keepers = service.keepers.current
    if keepers is None:
        if service.embedded is None:
            return _view(
                "unknown", "no peer has reported where the cluster state is yet", [], [], "", ""
            ), []
        why = _ALONE if len(rows) < 2 else _unfounded(service)
        keepers = Keepers(0, 0, "embedded", (service.node_id,))
    elif keepers.engine == "embedded":
        why = "the cluster state is in a file on one node"
    else:
        why = f"etcd replicates the cluster state on {len(names.keys() & keepers.nodes)} of {len(rows)} nodes"
    seated = [*keepers.nodes, *keepers.copies]
    for node in seated:
        if node in service.network.members.removed:
            # A reinstalled host may have reused the name.
            names[node] = f"{service.network.members.name_of(node)} (removed)"
            why += f"; the next eligible node will replace {names[node]}"
    others = [row["node_id"] for row in rows if row["node_id"] not in seated]
    said = await _survey(service, [*seated, *others[:MOST_OTHERS]])
    seats = [
        Seat(node, node in keepers.copies, True, 0.0 if _up(keepers, node, said) else 1.0)
        for node in seated
    ]
    leader = _leader(keepers, seats, said)
    failures = [
        f"{'etcd' if keepers.engine == 'etcd' or _up(keepers, node, said) else 'the state file'} on {names.get(node, node[:8])} is failing: {said[node].failure}"
        for node in seated
        if node in said and said[node].failure
    ]
    view = _view(
        "raft" if keepers.engine == "etcd" else "embedded",
        why,
        [_row(seat, names, said.get(seat.node), leader) for seat in seats],
        [_other(node, names, said.get(node)) for node in others],
        loss(seats, names, len(others)),
        next((about.next for about in said.values() if about.leads and about.next), ""),
    )
    return view, failures


def _unfounded(service: Service) -> str:
    if service.is_founder:
        return "waiting for peers to report whether a cluster state already exists"
    return "the state is not shared: with external certificates, dwcp.ass.founder must be set on one node"


async def _survey(service: Service, nodes: list[str]) -> dict[str, About]:
    said = {service.node_id: service.about()}

    async def ask(node: str) -> None:
        if service.network.session(node) is None:
            try:
                with trio.move_on_after(REACHED_WITHIN):
                    await service.network.reach(node)
            except NovaCronError:
                return
        about = await service.keepers.ask(node)
        if about is not None:
            said[node] = about

    async with trio.open_nursery() as nursery:
        for node in nodes:
            if node != service.node_id:
                nursery.start_soon(ask, node)
    return said


def _up(keepers: Keepers, node: str, said: dict[str, About]) -> bool:
    about = said.get(node)
    if about is None:
        return False
    # A member that runs but does not serve is up, and waiting for a quorum.
    return not about.failure.startswith(DATA_MISSING) and (
        keepers.engine == "embedded" or about.state != "down"
    )


def _leader(keepers: Keepers, seats: list[Seat], said: dict[str, About]) -> str | None:
    if keepers.engine == "embedded":
        return keepers.nodes[0]
    if not has_majority(seats):
        return None
    return next((seat.node for seat in seats if seat.up and said[seat.node].leads), None)


def _row(seat: Seat, names: dict[str, str], about: About | None, leader: str | None) -> JsonObject:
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


def _other(node: str, names: dict[str, str], about: About | None) -> JsonObject:
    why = "the node is unreachable or runs an older release" if about is None else about.why_not
    return {"node_id": node, "name": names.get(node, node[:8]), "cannot_vote": why}


async def _outside(service: Service) -> JsonObject:
    """Return the status of an external etcd by querying each endpoint."""
    seats, rows, why = [], [], ""
    for engine in service.outside:
        up, leads, version = False, False, ""
        try:
            with trio.fail_after(REACHED_WITHIN):
                standing = await engine.member.standing()
                if standing.leader and not await engine.has_state():
                    why = f"; {NO_STATE}: restore it, or run `{START_OVER}`"
            up, leads, version = True, standing.leader == standing.id, standing.version
        except (StateError, trio.TooSlowError) as exc:
            why = f"; {exc}"
        seat = Seat(engine.name, False, True, 0.0 if up else 1.0)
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
    told = f"using the external etcd at dwcp.ass.endpoints{why}"
    return _view("raft", told, rows, [], loss(seats, names, 0), "")


def _view(
    mode: str,
    why: str,
    voters: list[JsonObject],
    others: list[JsonObject],
    loss: str,
    coming: str,
) -> JsonObject:
    return {
        "mode": mode,
        "why": why,
        "leader": next((row["name"] for row in voters if row["leads"]), None),
        "voters": voters,
        "others": others,
        "loss": loss,
        "next": coming,
    }
