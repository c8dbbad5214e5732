"""No check hides another."""

import trio

from novacron.orchestration.checks.doctor.findings import ok, report, skipped, warning
from novacron.orchestration.checks.doctor.runner import run_checks
from novacron.vm.errors import VmUnavailableError


async def test_checks_run_together_and_each_mishap_is_a_finding(autojump_clock, caplog):
    second_ran = trio.Event()

    async def waits():
        await second_ran.wait()
        return ok("waited")

    async def crashes():
        second_ran.set()
        raise KeyError("gone")

    async def refuses():
        raise VmUnavailableError("cannot", why="because", remedy="mend it")

    checks = {"hangs": trio.sleep_forever, "waits": waits, "crashes": crashes, "refuses": refuses}
    found = dict(await run_checks(checks, 30))
    assert [(name, one.status, one.code) for name, one in found.items()] == [
        ("hangs", "failed", "check.timeout"),
        ("waits", "ok", ""),
        ("crashes", "failed", "check.crashed"),
        ("refuses", "failed", "check.error"),
    ]
    assert found["refuses"].remedy == "mend it"
    assert [record.exc_info[0] for record in caplog.records] == [KeyError]


def test_a_report_is_as_bad_as_its_worst_finding():
    findings = [("a", ok("")), ("b", skipped("b", ""))]
    assert report("one", findings)["status"] == "ok"
    findings.append(("c", warning("c", "", "")))
    assert report("one", findings)["status"] == "warning"
    findings.insert(0, ("d", ok("")._replace(status="failed")))
    assert report("one", findings)["status"] == "failed"
