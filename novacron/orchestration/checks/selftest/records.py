"""The record of a test in the cluster state, which is its lock and its undo step.

A task's own undo steps cannot serve: after a crash they run before any task can, and deleting a VM
is a task. Nor would they help once the test's node is gone for good.
"""

from __future__ import annotations

from typing import Final

from novacron.cluster.collections.collection import TRANSIENT, Collection, SharedRecord
from novacron.parsing.project_names import TEST_PROJECT_MARK


class RunRecord(SharedRecord):
    """Written before the test's project, and deleted after it."""

    node: str
    """The id of the node that runs the test."""
    node_name: str
    task: str
    targets: tuple[str, ...] = ()
    """The backup targets that may hold backups of the test's guests."""

    @property
    def mark(self) -> str:
        """The description of the test's project. A project with any other is never touched."""
        return f"{TEST_PROJECT_MARK} (task {self.task}), which deletes all that is in it."


# Only voters may write it, because it makes a voter delete a project.
RUNS: Final = Collection("cluster-tests", RunRecord, TRANSIENT, voters_only=True)
"""By the name of the test's project."""
