"""Orchestration follows the cluster's records in one place, so that no feature loses a change."""

from __future__ import annotations

import ast

from tests.architecture.tree import ROOT

ORCHESTRATION = ROOT / "novacron" / "orchestration"
ONLY_IN_CLUSTER_RECORDS = {"subscribe", "subscribe_reload", "unsubscribe", "started_service"}


def test_only_cluster_records_subscribes_or_asks_whether_the_state_has_started() -> None:
    users = {
        str(path.relative_to(ORCHESTRATION))
        for path in ORCHESTRATION.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and node.attr in ONLY_IN_CLUSTER_RECORDS
    }
    assert users == {"frame/cluster_records.py"}
