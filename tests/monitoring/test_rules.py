"""A node and Prometheus make the same of the same rules."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import promql_parser
import pytest

from novacron.monitoring.alerts.core import AlertEvaluator
from novacron.monitoring.alerts.rules import SHIPPED, load
from novacron.orchestration.host.failover_checks import why_replica_behind

# No range is a multiple of it: releases of Prometheus differ on samples at a range's very edge.
STEP = 47
TIMES = range(0, 300 * STEP, STEP)
TROUBLE = range(20 * STEP, 120 * STEP)


def gauge(well: float, ill: float) -> list[float]:
    return [ill if now in TROUBLE else well for now in TIMES]


def counter(each_step: float) -> list[float]:
    """Grows during the trouble, and is reset after it."""
    return [each_step * (now - TROUBLE.start) // STEP if now in TROUBLE else 0 for now in TIMES]


SERIES = {
    "up": gauge(1, 0),
    "process_start_time_seconds": counter(1),
    "process_open_fds": gauge(10, 900),
    "process_max_fds": gauge(1024, 1024),
    "process_resident_memory_bytes": gauge(1e8, 3e9),
    'novacron_node_state{state="degraded"}': gauge(0, 1),
    'novacron_node_state{state="failed"}': gauge(0, 1),
    'novacron_node_state{state="ready"}': gauge(1, 0),
    'novacron_cluster_nodes{status="unknown"}': gauge(0, 2),
    'novacron_node_unreachable{peer="node-c"}': gauge(0, 1),
    'novacron_node_lost{peer="node-c"}': gauge(0, 1),
    # Not from the start: a node that reaches one of an older release is not isolated.
    'novacron_cluster_nodes{status="older"}': [int(t in TROUBLE[10 * STEP :]) for t in TIMES],
    'novacron_component_state{component="cache",state="failed"}': gauge(0, 1),
    'novacron_component_health{component="cache",state="unhealthy"}': gauge(0, 1),
    'novacron_component_restorations_total{component="cache"}': counter(1),
    'novacron_component_retries_total{component="cache"}': gauge(0, 2),
    "novacron_state_votes": gauge(1, 0),
    "novacron_boot_seconds": gauge(0.5, 27.31),
    "novacron_trio_loop_lag_seconds": gauge(0.001, 0.8),
    "novacron_trio_threads_waiting": gauge(0, 3),
    'novacron_http_requests_total{listener="api",status="500"}': counter(3),
    'novacron_http_requests_total{listener="api",status="503"}': counter(3),
    'novacron_http_requests_total{listener="api",status="200"}': list(TIMES),
    'novacron_api_denied_total{reason="rate"}': counter(20),
    "novacron_audit_anchor_conflicts_total": gauge(0, 1),
    "novacron_metrics_dropped_series": gauge(0, 7),
    'novacron_dwcp_transfers_ended_total{result="failed"}': counter(1),
    'novacron_dwcp_transfers{state="moving"}': gauge(0, 2),
    "novacron_dwcp_bytes_total": [min(now, 2000) for now in TIMES],
    "novacron_dwcp_bad_frames_total": counter(1),
    "novacron_dwcp_streams_lost_total": counter(30),
    'novacron_vm_down{vm="web"}': gauge(0, 1),
    'novacron_vm_disk_failing{vm="web",pool="team"}': gauge(0, 1),
    'novacron_vm_disk_error_timestamp_seconds{vm="web",pool="team"}': gauge(-1000, TROUBLE.start),
    'novacron_vm_crash_timestamp_seconds{vm="web"}': gauge(-1000, TROUBLE.start),
    'novacron_vm_takeover_timestamp_seconds{vm="web"}': gauge(-1000, TROUBLE.start),
    'novacron_vm_takeover_peer{vm="web",peer="c"}': gauge(1, 1),
    'novacron_vm_takeover_timestamp_seconds{vm="of-0.2.0"}': gauge(-1000, TROUBLE.start),
    'novacron_vm_replica_peer{vm="web",peer="c"}': gauge(1, 1),
    'novacron_vm_exposed{vm="web"}': gauge(0, 1),
    'novacron_vm_promise_broken{vm="web",kind="start_order"}': gauge(0, 1),
    'novacron_vm_unfenced{vm="web"}': gauge(0, 1),
    'novacron_host_cut_off{kind="pool",lost="pool team"}': gauge(0, 1),
    'novacron_network_paths_down{network="second",nodes="node-b"}': gauge(0, 1),
    'novacron_host_overloaded{resource="memory"}': gauge(0, 1),
    "novacron_kvm_lost": gauge(0, 1),
    'novacron_lvm_failed_paths{pool="san"}': gauge(0, 1),
    'novacron_lvm_unreachable{pool="san"}': gauge(0, 1),
    'novacron_lvm_locked_out{pool="san"}': gauge(0, 1),
    'novacron_lvm_reservations_lost{pool="san"}': gauge(0, 1),
    'novacron_lvm_full{pool="san"}': gauge(0, 1),
    'novacron_pool_free_bytes{pool="local"}': gauge(500, 31),
    'novacron_pool_size_bytes{pool="local"}': gauge(900, 900),
    'novacron_vm_moves_total{result="failed"}': counter(1),
    'novacron_vm_replica_timestamp_seconds{vm="web"}': [900 if t in TROUBLE else t for t in TIMES],
    'novacron_vm_replica_timestamp_seconds{vm="db"}': [0 if t in TROUBLE else t for t in TIMES],
    'novacron_vm_replica_interval_seconds{vm="web"}': gauge(300, 300),
    'novacron_vm_replica_interval_seconds{vm="db"}': gauge(60, 60),
    'novacron_site_protection_load_ratio{protection="prod",site="dr"}': gauge(0.2, 1.4),
    'novacron_site_copy_timestamp_seconds{vm="web",site="dr"}': [
        900 if t in TROUBLE else t for t in TIMES
    ],
    'novacron_site_copy_interval_seconds{vm="web",site="dr"}': gauge(60, 60),
    'novacron_site_copy_failing{vm="web",site="dr"}': gauge(0, 1),
    'novacron_site_held_copies{site="main",state="late"}': gauge(0, 3),
    'novacron_site_storage_used_bytes{site="main"}': gauge(100, 870),
    'novacron_site_storage_limit_bytes{site="main"}': gauge(900, 900),
    "novacron_site_damaged_arrivals_total": counter(1),
    'novacron_backup_failed{vm="web",target="vault"}': gauge(0, 1),
    'novacron_backup_overdue_seconds{vm="web",schedule="nightly"}': gauge(60, 30000),
    'novacron_backup_verification_failed{vm="web",target="vault"}': gauge(0, 1),
    'novacron_backup_retention_failed{schedule="nightly"}': gauge(0, 1),
    'novacron_backup_live_restore_waiting{vm="web"}': gauge(0, 1),
    'novacron_import_waiting{vm="web"}': gauge(0, 1),
    'novacron_import_halted{vm="web"}': gauge(0, 1),
    "novacron_clock_step_seconds": gauge(0, -7200),
    "novacron_database_away": gauge(0, 1),
    'novacron_guest_network_gateway_missing{network="backend"}': gauge(0, 1),
    'novacron_guest_network_obstacle{code="path.blocked",cause="ufw",remedy="open"}': gauge(0, 1),
    'novacron_guest_network_obstacle{code="network.port_in_use",cause="80"}': gauge(0, 1),
    "novacron_certificate_expiry_timestamp_seconds": gauge(9e6, 2e5),
    "novacron_api_certificate_expiring": gauge(0, 1),
    "novacron_api_certificate_unusable": gauge(0, 1),
    'novacron_alert_deliveries_total{receiver="mail",outcome="failed"}': counter(1),
    'novacron_trace_spans_total{outcome="dropped"}': counter(100),
}
OWN = (
    "0.9 > avg_over_time(up[10m])",
    'count without (state) (novacron_node_state{state!="ready"} != 0) >= 2',
    'max(rate(novacron_http_requests_total{status!~"2.."}[5m])) * 1e6 + 1 > 1',
    "novacron_pool_free_bytes and on (job) up <= 0",
    "novacron_vm_down > 0 or ignoring (vm) up == 0 or process_open_fds > 10",
    "novacron_pool_free_bytes < on (instance) process_open_fds",
    "novacron_node_state > on (instance) group_left () up",
    'novacron_http_requests_total{status=~"5[[:digit:]]3"} > 0',
    "novacron_node_state / on (component) novacron_component_retries_total or up == 0",
    # In trouble the first series is 0 / 0, and the second 1.
    "max((novacron_node_state - 1) / (novacron_node_state - 1)) == 1 and on () up == 0",
)


def rule_file(directory: Path, *rules: dict, encoding: str = "utf-8") -> str:
    path = directory / "own.yaml"
    text = json.dumps({"groups": [{"name": "own", "rules": rules}]}, indent=1)
    path.write_text(text, encoding, newline="\r\n")
    return str(path)


@pytest.mark.slow
def test_each_rule_fires_in_trouble_alone_and_promtool_agrees_on_when_and_what(
    tmp_path: Path,
) -> None:
    notes = {"summary": '{{ $value | printf "%.3f" }}'}
    own = [{"alert": f"Own{n}", "expr": expr, "annotations": notes} for n, expr in enumerate(OWN)]
    file = rule_file(tmp_path, *own)
    rules, problems = load([file])
    assert not problems
    series, inputs = [], []
    for written, values in SERIES.items():
        selector = promql_parser.parse(written)
        labels = {one.name: one.value for one in selector.matchers.matchers}
        labels |= {"job": "novacron", "instance": "node-a"}
        series.append((selector.name, frozenset(labels.items()), values))
        inner = ",".join(f'{name}="{value}"' for name, value in labels.items())
        inputs.append(
            {"series": f"{selector.name}{{{inner}}}", "values": " ".join(map(str, values))}
        )

    evaluation, changes, expected = AlertEvaluator(rules, 0), [], []
    for index, now in enumerate(TIMES):
        samples = [(name, labels, float(values[index])) for name, labels, values in series]
        changes += evaluation.step(float(now), samples)
        assert now >= TROUBLE.start or not changes
        for rule in rules:
            alerts = [
                {"exp_labels": alert.labels, "exp_annotations": alert.annotations}
                for alert in evaluation.firing_alerts().values()
                if alert.name == rule.name
            ]
            expected.append({"eval_time": f"{now}s", "alertname": rule.name, "exp_alerts": alerts})
    assert {(alert.name, alert.state) for alert in changes} == {
        (rule.name, state) for rule in rules for state in ("firing", "resolved")
    }
    assert not evaluation.active

    case = {"interval": f"{STEP}s", "input_series": inputs, "alert_rule_test": expected}
    suite = {"rule_files": [str(SHIPPED), file], "evaluation_interval": f"{STEP}s", "tests": [case]}
    (tmp_path / "suite.yaml").write_text(json.dumps(suite))
    command = ["promtool", "test", "rules", tmp_path / "suite.yaml"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, (done.stdout + done.stderr)[:3000]


def test_the_first_event_of_a_counter_counts_and_a_clock_that_is_set_back_invents_none() -> None:
    evaluation = AlertEvaluator(load()[0], 1000.0)
    failed = [("novacron_vm_moves_total", frozenset({("result", "failed")}), 1.0)]
    assert [alert.name for alert in evaluation.step(1030.0, failed)] == ["NovaCronMovesFailed"]
    assert [alert.state for alert in evaluation.step(500.0, failed)] == ["resolved"]
    assert not evaluation.step(530.0, failed)


def test_the_alerts_of_a_vm_name_the_peer_if_its_node_does() -> None:
    def sample(name: str, value: float, **labels: str):
        return f"novacron_vm_{name}", frozenset(labels.items()), value

    samples = [sample("takeover_timestamp_seconds", 1000, vm=vm) for vm in ("web", "db")]
    samples.append(sample("takeover_peer", 1, vm="web", peer="b"))
    fired = AlertEvaluator(load().rules, 1000.0).step(1030.0, samples)
    assert [(one.labels["vm"], one.labels.get("peer")) for one in fired] == [
        ("web", "b"),
        ("db", None),
    ]


def test_a_rule_that_a_reload_adds_takes_no_old_count_for_an_increase() -> None:
    evaluation = AlertEvaluator([], 1000.0)
    labels = frozenset({("result", "failed")})
    evaluation.step(1030.0, [])
    evaluation.replace_rules(load().rules)
    assert not evaluation.step(1060.0, [("novacron_vm_moves_total", labels, 9.0)])
    assert evaluation.step(1090.0, [("novacron_vm_moves_total", labels, 10.0)])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_rules_are_replaced_and_ignored_by_name(tmp_path: Path, encoding: str) -> None:
    file = rule_file(tmp_path, {"alert": "NovaCronBootSlow", "expr": "up"}, encoding=encoding)
    rules, problems = load([file], ["novacronvmdown", "Misspelt"])
    assert [rule.query.text for rule in rules if rule.name.endswith(("Slow", "VmDown"))] == ["up"]
    (problem,) = problems
    assert "Misspelt" in problem
    assert problem.endswith("[monitoring.alerts.ignore]")


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        ({"expr": "up >"}, "rule Bad of"),
        ({"expr": ""}, "are required"),
        ({"expr": "1 + 1"}, "names no metric"),
        ({"expr": "absent(up)"}, "absent() is supported only by Prometheus"),
        ({"expr": "up offset 5m"}, "offset"),
        ({"expr": "up > bool 1"}, "bool"),
        ({"expr": "up * on (job) group_right () up"}, "group_right"),
        ({"expr": "rate(up[2d])"}, "more than a day"),
        ({"for": 5}, "with a unit"),
        ({"lables": {}}, "`lables`"),
        ({"labels": ["a"]}, "must map names"),
        ({"annotations": {"summary": "{{ range . }}"}}, "supported only by Prometheus"),
    ],
)
def test_a_faulty_rule_is_named_and_costs_no_other(tmp_path: Path, fault: dict, said: str) -> None:
    good = {"alert": "Good", "expr": "up"}
    rules, [problem] = load([rule_file(tmp_path, good, good | {"alert": "Bad"} | fault)])
    assert said in problem
    assert rules[-1].name == "Good"


@pytest.mark.parametrize(
    ("content", "said"),
    [(None, "does not exist"), (b"", "`groups`"), (b"a: [", "line "), (b"a: \xe9", "UTF-8")],
)
def test_a_faulty_file_leaves_the_shipped_rules(tmp_path: Path, content: bytes, said: str) -> None:
    if content is not None:
        (tmp_path / "own").write_bytes(content)
    rules, [problem] = load([str(tmp_path / "own")])
    assert rules
    assert said in problem


def test_the_alert_for_an_old_replica_fires_at_the_age_at_which_its_promise_breaks() -> None:
    [rule] = [one for one in load().rules if one.name == "NovaCronReplicaBehind"]
    assert rule.query.text.endswith("> 2 * novacron_vm_replica_interval_seconds")
    fires_at = 1000 + 2 * 60 + rule.for_seconds
    replica = {"node": "b", "copied_at": 1000, "why": ""}
    assert not why_replica_behind(replica, 60, (), fires_at)
    assert why_replica_behind(replica, 60, (), fires_at + 1)
