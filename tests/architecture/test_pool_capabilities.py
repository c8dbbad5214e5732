"""Generic code asks for a pool's capability only for one of the reasons listed here.

To do one thing in two ways is not among them: give ``PoolDriver`` a method that does the thing.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator

import pytest

from novacron.vm.storage import allocation, drivers
from novacron.vm.storage.pool import Capabilities, Pool
from tests.architecture.tree import mentions, product_sources

SHORTHANDS = {
    allocation.is_thick.__name__: "thin_overlays",
    drivers.has_block_devices.__name__: "block_devices",
    Pool.is_shared_directory.fget.__name__: "fences_writers",
}
"""Whoever uses one of these asks for that capability."""
ASKS_FOR = {name: name for name in Capabilities._fields} | SHORTHANDS

REASONS = {
    # The pool cannot serve a request, so that is refused or another pool is chosen. The caller
    # knows the message and the remedy, and must say so before it changes anything.
    "refusal": {
        "block_devices": "SnapshotOrigin.open",
        "takes_io_threads": "pool_takes_them",
        "on_file_system": """
            CopyStore.__init__ PoolLocks._shared_directory SharedPools._pool_here
            SharedStorage.add_shared_pools scratch_pool
        """,
        "qcow2_files": "ReplicaStore._map_to_local_pools",
        "qcow2_volumes": """
            BackupReader._adapt_for_overlays StorageMapping.__init__ check_replicable
            takes_overlays target_pools
        """,
    },
    # A released field, a warning or a message to another node states the capability.
    "report": {
        "block_devices": "DiskMoves._run",
        "qcow2_files": "RoomSurvey.own_room",
        "qcow2_volumes": "RouteToSite._with_whole_disks VmService.view",
        "thin_overlays": """
            FetchAndCreate.cost PoolService.describe_pool cost_of_unread_disks task_started
        """,
    },
    # Admission, quotas and the scheduler count full-size volumes before any exists, often for a
    # pool that is unknown or given up, and so has no driver.
    "planning of space": {
        "thin_overlays": """
            MigrationPreflight._check_disk_space Planner._bytes_left_to_copy Planner._check_room
            PoolDriver.allocated_bytes Scheduler._allocated_bytes allocated_bytes is_thick
            thick_disks
        """,
    },
    # Either the storage or the hosts keep a lost host from writing. The hosts' fence spans nodes and
    # pools, and the order of its steps is its safety argument, so no driver takes a part of it.
    "choice of the fence": {
        "fences_writers": """
            FenceReports._report Hypervisor.blockdev LateWrites._shut_out_once
            Pool.is_shared_directory Takeovers._writers WriteFences.of_pool fencing_drivers
            shared_directories
        """,
    },
    # A VM is read in one way as a whole, which depends on all its pools together.
    "choice of the way to read a VM": {
        "qcow2_files": "_fingerprint",
        "thin_overlays": "DiskViews.suit has_bounded_views",
    },
    # QEMU's locks on a device end at its host, and an I/O error pauses the guest. Who may resume it
    # is a matter of the VM's ownership, of which a driver knows nothing.
    "ownership of a guest on devices": {
        "block_devices": """
            StalledGuests._reconcile StalledGuests._suspects has_block_devices defers_activation
        """,
    },
    # The work is about mounts, their locks and their files as such, and other pools have none.
    "work on file systems": {
        "on_file_system": """
            DiskGuard._find_full_pools DiskProbes._keys Doctor._applicable_checks check_locks
            check_pool ensure_writable_pool_directories find_former_directory is_native
            why_not_direct
        """,
        "qcow2_files": "ImageIndexer._build_page_index",
    },
    # Only some pools can have such leftovers. Without the question, every VM would be searched.
    "search for leftovers": {
        "bitmaps_keep_blocks": "RemovedTargets._drivers",
        "late_moves": "TrashStore.adopt_unrecorded TrashStore.was_moved_late",
        "on_file_system": "TrashStore.adopt_unrecorded",
    },
    # A file that is only this host's copy in other pools is the original on a file system. Its
    # survival must not depend on a driver remembering to override a default.
    "guard of a deletion": {
        "on_file_system": "DiskMoves._delete_spare_files PoolAccess.after_exit"
    },
    # Every boot uses file systems, but must neither import a driver nor wait for a server.
    "boot": {"on_file_system": "Pools.prepare Pools.storage"},
}
"""For each reason, the functions that ask, by capability. One that asks twice stands twice."""


def questions(source: str) -> Iterator[tuple[str, str]]:
    """Yield each capability that *source* asks for, with the outermost function that does."""

    def search(node: ast.AST, place: str, in_function: bool) -> Iterator[tuple[str, str]]:
        match node:
            case ast.ClassDef(name=name) if not in_function:
                place = name
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) if not in_function:
                place, in_function = f"{place}.{name}".lstrip("."), True
            case ast.Attribute(attr=name) | ast.Call(func=ast.Name(name)) if name in ASKS_FOR:
                yield ASKS_FOR[name], place
            case ast.Call(func=ast.Name("getattr"), args=[_, ast.Constant(name), *_]):
                yield from [(ASKS_FOR[name], place)] if name in ASKS_FOR else []
            case ast.MatchClass(kwd_attrs=names):
                yield from ((ASKS_FOR[name], place) for name in names if name in ASKS_FOR)
        for child in ast.iter_child_nodes(node):
            yield from search(child, place, in_function)

    if mentions(source, ASKS_FOR):  # Parsing the other files too would take seconds.
        yield from search(ast.parse(source), "", False)


def listed_questions() -> Counter[tuple[str, str]]:
    return Counter(
        (capability, function)
        for asking in REASONS.values()
        for capability, functions in asking.items()
        for function in functions.split()
    )


@pytest.mark.parametrize(
    ("line", "capability"),
    [
        ("return a if pool.capabilities.on_file_system else b", "on_file_system"),
        ("can = driver.capabilities; return can.late_moves", "late_moves"),
        ("return getattr(pool.capabilities, 'qcow2_files')", "qcow2_files"),
        ("match can:\n            case Capabilities(qcow2_volumes=True): ...", "qcow2_volumes"),
        ("return lambda: has_block_devices(pools, name)", "block_devices"),
        ("def inner(): return allocation.is_thick(pools, name)", "thin_overlays"),
        ("return pool.is_shared_directory", "fences_writers"),
    ],
)
def test_the_search_finds_each_way_to_ask(line: str, capability: str) -> None:
    source = f"class Mover:\n    async def move(self):\n        {line}"
    assert list(questions(source)) == [(capability, "Mover.move")]


def test_every_question_about_a_capability_has_its_reason() -> None:
    sources = product_sources().values()
    asked = Counter(question for source in sources for question in questions(source))
    assert not asked - listed_questions(), "let the driver do it, unless one of REASONS applies"
    assert not listed_questions() - asked, "remove these from REASONS"


def test_a_capability_that_nothing_asks_for_goes() -> None:
    assert {capability for capability, _ in listed_questions()} == set(Capabilities._fields)
