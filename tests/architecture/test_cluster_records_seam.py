"""Orchestration follows the cluster's records in one place, so that no feature loses a change."""

from __future__ import annotations

import ast
from pathlib import Path

from tests.architecture.tree import sources_with

ORCHESTRATION = Path("novacron/orchestration")
ONLY_IN_CLUSTER_RECORDS = {"subscribe", "subscribe_reload", "unsubscribe", "started_service"}


def test_only_cluster_records_subscribes_or_asks_whether_the_state_has_started() -> None:
    users = {
        str(path.relative_to(ORCHESTRATION))
        for path, source in sources_with(*ONLY_IN_CLUSTER_RECORDS).items()
        if path.is_relative_to(ORCHESTRATION)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and node.attr in ONLY_IN_CLUSTER_RECORDS
    }
    assert users == {"frame/cluster_records.py"}
