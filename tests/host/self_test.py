"""Runs `novacron cluster test`, and looks for what it has left."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

from novacron.cli.task_reports import format_report
from novacron.tasks.reports.cluster_test import report_checks
from tests.host import builds
from tests.host.hosts import DATA, Host, Shell


def install_guest(host: Host) -> None:
    host.put_package(builds.guest_package())
    host.follow("Install the test guest")


def run(host: Shell, options: str = "") -> dict[str, Any]:
    """Return the result, in which no check may have failed."""
    # In the background, since on a busy machine it outlasts the limit for one command.
    command = f"sudo novacron cluster test {options} --json >test.json 2>test.log"
    job = f"(set +e; {command}; echo $? >test.status) </dev/null >/dev/null 2>&1 &"
    host.run(f"rm -f test.status; {job}")
    while not host.succeeds("timeout 300 sh -c 'until [ -s test.status ]; do sleep 5; done'"):
        print(host.run("tail -n 1 test.log"))
    result = json.loads(host.run("cat test.json") or "{}").get("result")
    assert result, host.run("cat test.log")
    print(*format_report(report_checks(result), None), sep="\n")
    assert result["failed"] == [], host.run("sudo journalctl --lines 60 --output cat")
    assert host.run("cat test.status") == "0", host.run("cat test.log")
    return result


def count(result: dict[str, Any], status: str) -> Counter[str]:
    """How often each kind of check has ended so."""
    return Counter(one["check"] for one in result["checks"] if one["status"] == status)


def compared(result: dict[str, Any]) -> Counter[str]:
    """How often each kind of check has a ratio of a guest's rate to its host's."""
    checks = result["checks"]
    return Counter(one["check"] for one in checks if any("ratio" in key for key in one["figures"]))


def holdings(host: Shell, *shared_pools: str) -> dict[str, list[str]]:
    """All that the test could leave on a host: by the node's word, and in the host's system."""
    vms = host.json("vm list")
    pools = " ".join((f"{DATA}/vm/pool", *shared_pools))
    files = f"sudo find {pools} -type f '(' -path '*/machines/*' -o -path '*/images/*' ')'"
    found = {
        "vms": [vm["name"] for vm in vms["vms"] + vms.get("elsewhere", [])],
        "images": [image["name"] for image in host.json("image list")["images"]],
        "projects": [project["name"] for project in host.json("project list")["projects"]],
        "files": host.run(files).splitlines(),
        "qemus": host.attempt("pgrep 'qemu-system|swtpm'").stdout.split(),
        "taps": host.attempt("ip -brief link | grep -o '^nctap[^ ]*'").stdout.split(),
    }
    return {kind: sorted(names) for kind, names in found.items()}
