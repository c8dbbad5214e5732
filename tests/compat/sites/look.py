"""Boots two stored sites, uses them, and says what it found.

Run within :mod:`tests.compat.enclosure`: ``python -m tests.compat.sites.look EXPECTED.json``.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any

from novacron.orchestration.vms.metrics.archive import LONG_SPANS, ArchiveFiles
from novacron.units import MIB
from tests.compat.sites.pair import (
    NAMES,
    PASSWORD,
    PROTECTED,
    copy_this_boot,
    log_in_through_provider,
    rounds,
    totp_code,
)
from tests.compat.sites.provider import identity_provider
from tests.compat.stored_nodes import Known, StoredNode, killed_at_the_end, only, set_aside
from tests.compat.vms.cluster import run_task, running, start_together
from tests.compat.vms.guest import next_report
from tests.integration.node_process import ask
from tests.waiting import wait_until

_USER = (
    *("name", "source", "issuer", "subject", "groups", "cluster_role", "disabled", "has_totp"),
    *("created_at", "last_login_at"),
)
_PROVIDER = ("issuer", "label", "client_id", "has_client_secret", "scopes", "groups_claim")
_PROJECT = ("description", "created_at", "pools", "networks", "images")
_LIMITS = ("vms", "cpus", "memory_bytes", "disk_bytes")
_GRANTS = ("storage_bytes", "pools", "networks", "projects", "may_start", "min_history_seconds")
_PROTECTION = ("name", "site", "vms", "every_seconds", "keep_seconds")
_ROUND = ("id", "taken_at", "received_at", "changed_bytes")


def look(made: Known) -> Known:
    """What is under "kept" is the same at any later time, so it can be compared with a record."""
    with identity_provider(), killed_at_the_end(*NAMES) as (main, dr):
        start_together(main, dr)
        for node in (main, dr):
            wait_until(lambda node=node: node.ask("sites")["sites"][0]["reachable"], every=0.2)
        kept = _records(main, dr, made)
        found = {
            "bearers": {name: _bearer(main, secret) for name, secret in made["secrets"].items()},
            "logins": _logins(main, made["recovery codes"]),
            "attempts": _attempts(main, made["secrets"]),
            "graphs": [_graph(main, path) for path in ("node/usage", f"vms/{PROTECTED}/usage")],
        }
        copy_this_boot(main, dr)
        found |= {"sent bytes": _sent_bytes(main), "restored backup": _restored_backup(main)}
        main.stop()
        found["usage archives"] = [_archived_days(main, one) for one in made["subjects"]]
        found["promoted"] = _promoted(dr, made["first round"])
        return found | {"kept": kept, "set aside": set_aside()}


def _records(main: StoredNode, dr: StoredNode, made: Known) -> Known:
    last = made["last round"]["received_at"]
    backups = main.ask("backup-targets/safe/backups")["backups"]
    return {
        "users": [only(one, *_USER) for one in main.ask("users")["users"]],
        "provider": only(main.ask("provider"), *_PROVIDER),
        "projects": {name: _project(main, name) for name in ("shop", "blog")},
        "vms": {one["name"]: one["id"] for one in main.ask("vms")["vms"]},
        "backups": [only(one, "id", "vm", "vm_id", "created_at", "complete") for one in backups],
        "sites": {node.name: _partner(node) for node in (main, dr)},
        "protections": [only(one, *_PROTECTION) for one in main.ask("site-status")["protections"]],
        "rounds": [only(one, *_ROUND) for one in rounds(dr) if one["received_at"] <= last],
    }


def _project(node: StoredNode, name: str) -> Known:
    view = node.ask(f"projects/{name}")
    return only(view, *_PROJECT) | {
        "allows": sorted(view["allows"]),
        "quota": only(view["quota"], *_LIMITS),
        "used": only(view["used"], *_LIMITS),
    }


def _partner(node: StoredNode) -> Known:
    [site] = node.ask("sites")["sites"]
    grants = only(site["grants"], *_GRANTS)
    return only(site, "name", "id", "state", "paired_at", "authorities") | {"grants": grants}


def _bearer(node: StoredNode, secret: str) -> Any:
    """The roles of the bearer and the VMs that they see, or the code of the refusal."""
    status, caller = node.call("GET", "whoami", token=secret)
    if status != 200:
        return caller["code"]
    roles = {one["project"]: one["role"] for one in caller.get("projects", ())}
    if caller.get("cluster_role"):
        roles["*"] = caller["cluster_role"]
    _, listed = node.call("GET", "vms", token=secret)
    return {"roles": roles, "sees": sorted(one["name"] for one in listed["vms"])}


def _logins(node: StoredNode, recovery_codes: Known) -> Known:
    def outcome(status: int, answer: Known) -> str:
        if status >= 300:
            return str(answer["code"])
        return str(answer["login"]["user"] if answer["state"] == "done" else answer["state"])

    def log_in(user: str, password: str = PASSWORD, **more: str) -> str:
        body = {"user": user, "password": password, **more}
        return outcome(*node.call("POST", "login/password", body))

    return {
        "password": log_in("seller"),
        "wrong password": log_in("seller", PASSWORD.upper()),
        "disabled": log_in("former"),
        "no code": log_in("admin"),
        "TOTP": log_in("admin", code=totp_code()),
        "spent recovery code": log_in("admin", code=recovery_codes["spent"]),
        "unspent recovery code": log_in("admin", code=recovery_codes["unspent"]),
        "provider": outcome(*log_in_through_provider(node)),
    }


def _attempts(node: StoredNode, secrets: Known) -> Known:
    def create(bearer: str, name: str, cpus: int) -> str:
        """The code of the refusal, or the state in which the task ends."""
        body = {"name": name, "cpus": cpus, "memory_bytes": 64 * MIB, "start": False}
        status, answer = node.call("POST", "vms", body | {"disk_bytes": MIB}, secrets[bearer])
        if status != 202:
            return str(answer["code"])
        path = f"tasks/{answer['task']['id']}"
        wait_until(lambda: node.ask(path)["finished_at"], every=0.1)
        task = node.ask(path)
        return str(task["error"]["code"] if task["error"] else task["state"])

    return {
        "as a viewer": create("reader", "shop_db", 1),
        "in another project": create("visitor", "shop_db", 1),
        "too many vCPUs": create("seller", "shop_db", 2),
        "too many VMs": create("visitor", "blog_db", 1),
        "within the quota": create("seller", "shop_db", 1),
    }


def _graph(node: StoredNode, path: str) -> Known:
    view = node.ask(f"{path}?span=year")
    return {"start": view["start"], "cpu": [[x["at"], x["cpu_percent"]] for x in view["samples"]]}


def _archived_days(node: StoredNode, subject: str) -> list[list[float]]:
    """The API shows only the last year, but the node keeps the latest 366 days that have data."""
    archive = ArchiveFiles(node.data / "vm" / "usage-archive").read(subject, {})
    seconds, _ = LONG_SPANS["year"]
    return [[step * seconds, row[0]] for step, row in sorted(archive.rows("year").items())]


def _sent_bytes(node: StoredNode) -> float:
    """Of all rounds since the node's boot."""
    _, metrics = ask(node.addresses["metrics"], "/metrics")
    [sent] = re.findall(rb"^novacron_site_sent_bytes_total\S* (\S+)$", metrics, re.MULTILINE)
    return float(sent)


def _boots(node: StoredNode, vm: str) -> int:
    return next_report(running(node, vm)).boots[0]


def _restored_backup(node: StoredNode) -> int:
    """Into the project default, since the VM's own is full by now."""
    body = {"source": PROTECTED, "name": "default_restored"}
    run_task(node, "POST", "backup-targets/safe/restore", body)
    run_task(node, "POST", "vms/restored/start", {})
    return _boots(node, "restored")


def _promoted(dr: StoredNode, first: Known) -> Known:
    """How often the guest has booted, when it is started from the first and from the latest round."""
    selection = {"vms": [PROTECTED]}
    # The guest has neither an agent nor a port, by which a whole test would see it answer.
    run_task(dr, "POST", "site-copies/test", selection | {"dry_run": True})
    found = {}
    for name, at in (("first", first["received_at"]), ("latest", None)):
        run_task(dr, "POST", "site-copies/promote", selection | {"at": at, "force": True})
        found[name] = _boots(dr, PROTECTED)
        run_task(dr, "DELETE", f"vms/{PROTECTED}?force=true")
    return found


if __name__ == "__main__":
    print(json.dumps(look(json.loads(Path(sys.argv[1]).read_text())["made"])))
