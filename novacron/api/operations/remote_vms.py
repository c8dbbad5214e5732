"""Builds the entries of other nodes' VMs, from sources that have no leftovers (see ``Listings``).

Encoding 10,000 entries takes longer than asking 100 nodes for their changes, so
:class:`EncodedVms` keeps the text of each entry until its node reports another.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from novacron.api.json_text import JsonText, encode
from novacron.orchestration.nodes.vm_list import VmList
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.nodes.neighbours import Neighbour

_UPTIME: Final = b',"uptime_seconds":'


def list_remote_vms(
    neighbours: Iterable[Neighbour],
    stranded: Iterable[responses.VmSummary],
    only: Collection[str] | None = None,
) -> list[responses.VmSummary]:
    """Return the VMs of other nodes, sorted by name.

    With *only*, the nodes' reports count only for the VMs with those ids.
    """
    found: dict[str, responses.VmSummary] = {}
    for one in neighbours:
        for vm in one.vms if only is None else filter(None, map(one.vms.get, one.vms.ids() & only)):
            listed: responses.VmSummary = {**vm, "node": one.node.name}
            # An entry that has not changed is not sent again, so its own uptime may be days old.
            at = one.listed_at or one.heard_at
            if at and (started_at := _start_of(vm)) is not None:
                listed["uptime_seconds"] = round(max(0.0, at - started_at), 3)
            if one.state != "answers":
                why = f"{one.node.name} is unreachable; the VM's last known state was {vm['state']}"
                listed |= {"state": "unknown", "why": why}
            found[vm["id"]] = listed
    for vm in stranded:
        # Its node's last report also has its addresses and the age of its replica.
        listed = found[vm["id"]] = {**found.get(vm["id"], vm), "why": vm["why"], "stranded": True}
        if exposed := vm.get("exposed"):
            listed["exposed"] = listed.get("exposed") or exposed
        listed.pop("failover_wait", None)
        if "failover_wait" in vm:
            listed["failover_wait"] = vm["failover_wait"]
    return sorted(found.values(), key=lambda vm: _sort_key(vm, vm["node"]))


def _sort_key(vm: responses.VmSummary, node: str) -> str:
    return f"{vm['name'].lower()}\0{node.lower()}\0{vm['id']}"


def _start_of(vm: responses.VmSummary) -> float | None:
    started_at = vm.get("started_at")
    return started_at if isinstance(started_at, float) else None


class _Row:
    """An entry's text with a comma after it. If *node* is given, the uptime is left to fill in."""

    __slots__ = ("head", "key", "node", "started_at", "tail", "vm")

    def __init__(self, vm: responses.VmSummary, node_name: str, node: _NodeRows | None) -> None:
        self.vm, self.node = vm, node
        self.key = _sort_key(vm, node_name)
        self.started_at = _start_of(vm) if node else None
        if self.started_at is None:
            self.head, self.tail = encode({**vm, "node": node_name}) + b",", b""
        else:
            # The id comes first, so that a comma precedes the uptime.
            entry = {"id": vm["id"], **vm, "node": node_name, "uptime_seconds": None}
            head, _, tail = encode(entry).partition(_UPTIME + b"null")
            self.head, self.tail = head + _UPTIME, tail + b","


class _NodeRows:
    def __init__(self, name: str) -> None:
        self.name = name
        self.listed_at = 0.0
        self.rows: dict[VmId, _Row] = {}
        self._vms = VmList()

    def update(self, vms: VmList, listed_at: float) -> None:
        self.listed_at = listed_at
        if vms is not self._vms:
            rows = {}
            for vm in vms:
                row = self.rows.get(vm["id"])
                rows[vm["id"]] = row if row and row.vm is vm else _Row(vm, self.name, self)
            self._vms, self.rows = vms, rows


class EncodedVms:
    def __init__(self) -> None:
        self._nodes: dict[str, _NodeRows] = {}

    def encode(
        self,
        neighbours: Sequence[Neighbour],
        stranded: Sequence[responses.VmSummary],
    ) -> JsonText:
        """Return what :func:`list_remote_vms` does, as JSON."""
        rows: list[_Row] = []
        rest = []
        known, self._nodes = self._nodes, {}
        for one in neighbours:
            node = known.get(one.node.id)
            if node is None or node.name != one.node.name:
                node = _NodeRows(one.node.name)
            self._nodes[one.node.id] = node
            if one.state != "answers" or one.listed_at is None:
                rest.append(one)
                continue
            node.update(one.vms, one.listed_at)
            rows += node.rows.values()
        rows += (_Row(vm, vm["node"], None) for vm in list_remote_vms(rest, stranded))
        rows.sort(key=attrgetter("key"))
        return JsonText(_array_of(rows))


def _array_of(rows: Iterable[_Row]) -> list[bytes]:
    parts = [b"["]
    for row in rows:
        if row.started_at is None or row.node is None:
            parts.append(row.head)
        else:
            uptime = row.node.listed_at - row.started_at
            parts += (row.head, b"%.3f" % (uptime if uptime > 0 else 0.0), row.tail)
    parts[-1] = parts[-1].removesuffix(b",") + b"]"
    return parts
