"""Behind the gate a VM is known by its ``VmId``. Few places make one from text, or match a name."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from tests.architecture.tree import mentions, sources_with

ALWAYS_IDS = {"event.subject", "task.holds", "task.holds[0]"}
"""Events and tasks are about many kinds of things, so their ids are plain text."""
CASTS = {
    "sources": {"self._library.holds.own_vm_ids(self._use)"},  # the ids in stored holds
    # The sources of ids.
    "spec": {"''", "new_id()"},
    "names": {"confined", "short_name(reference)"},
    # A reference is tried as a whole id.
    "service": {"short_name(name)"},
    "stranded": {"short_name(reference)"},
    "vm_absence": {"text"},
    "vm_references": {"text"},
    # Keys of the cluster state, of the host's records and of controllers.
    "cluster_fence": {"await self._records.ids(MARK_KIND)"},
    "creation": {"id"},
    "engine": {"id", "key.rpartition('/')[2]"},
    "fence_state": {"id"},
    "ledger": {"key"},
    "lost_vms": {"id"},
    "owed_starts": {"await self._records.ids(KIND)"},
    "sender": {"vm_id"},
    "uses": {"id"},
    # Ids in the names of volumes, directories and processes.
    "fencing": {"vm_id"},
    "hosted": {"await self._hypervisor.set_watchdog(running, until)"},
    "links": {"kept_addresses.vm_ids()"},
    "pools": {"finding.owner", "one.owner"},
    "power": {"id"},
    "snapshots": {"PurePosixPath(step.file).parent.name"},
    "state_saver": {"copy.vm_id"},
    "store": {"found.vm_id", "vm_id"},
    "surroundings": {"index.vm_of(lv)"},
    # Ids in events, tasks, backups and a site's stream.
    "index": {"values['vm-id']"},
    "live_restores": {"restored.holds[0]"},
    "own": {"held"},
    "promises": {"ancestor"},
    "name_hints": {"short_name(typed).lower()"},
    "reception": {"data.decode('ascii', 'replace')"},
    "restore_plan": {"id"},
    "shared_volumes": {"task.task.holds[0]"},
    "verification": {"request.source"},
    "wiring": {"changed"},
    # A file reader has a run directory and a hold as a VM has.
    "reader": {"f'{reader_vm.ID_PREFIX}{uuid.uuid4().hex[:12]}'"},
    "readers": {"id", "reader_vm.ID_PREFIX"},
}
"""What each module may turn into a ``VmId``. Prefer to declare the type where the text comes from."""
MATCHING = {
    "api/names",
    "tasks/references",
    "host/vm_references",
    "images/locator",  # It matches the names of nodes.
    # These find the node for a call, and answer the gate.
    "failover/stranded",
    "vm_history/vm_search",
    "nodes/vm_lookup",
    # Their requests may name a VM that no node of the cluster has now.
    "backups/schedules",
    "backups/status",
    "failover/adoption",
    "protection/administration",
    "recovery/selection",
}
MATCHER = re.compile(r'\b(best_matches|matches_vm)\(|\bfind\([^=]*?"VM",')


def casts(source: str) -> Iterator[str]:
    """Yield each expression that *source* turns into a ``VmId``, or into several."""
    if not mentions(source, ("VmId(", "map(", "cast(")):  # Most files are spared the parser.
        return
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Call) and node.args:
            function = getattr(node.func, "id", "")
            if function == "VmId" or (
                function in ("map", "cast") and "VmId" in ast.unparse(node.args[0])
            ):
                yield ast.unparse(node.args[-1])


def test_the_searches_find_each_form() -> None:
    source = "VmId(a); map(VmId, b); cast('list[VmId]', c); id: VmId = d; set[VmId](e)"
    assert sorted(casts(source)) == ["a", "b", "c"]
    assert MATCHER.search('find(text, vms, lambda vm: vm.name, "VM", listing)')
    assert not MATCHER.search('find(text, disks, lambda disk: disk.name, "disk", listing)')


def test_only_listed_text_becomes_an_id() -> None:
    found = [
        f"{path}: {text}"
        for path, source in sources_with("VmId").items()
        for text in casts(source)
        if text not in ALWAYS_IDS | CASTS.get(path.stem, set())
    ]
    assert found == []


def test_only_listed_modules_match_the_names_of_vms() -> None:
    found = {
        f"{path.parent.name}/{path.stem}"
        for path, source in sources_with("best_matches(", "matches_vm(", "find(").items()
        if MATCHER.search(source)
    }
    assert found == MATCHING
