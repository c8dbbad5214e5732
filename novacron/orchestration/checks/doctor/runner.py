"""Runs checks concurrently, so that one that hangs or crashes does not hide the others."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.checks.doctor.findings import Finding, failed, from_error

log = logging.getLogger("novacron.orchestration")

Check = Callable[[], Awaitable[Finding]]


async def run_checks(
    checks: Mapping[str, Check], timeout_seconds: float
) -> list[tuple[str, Finding]]:
    """Run *checks* concurrently and return each name and finding, in the given order."""
    findings: dict[str, Finding] = {}

    async def run_and_store_finding(name: str) -> None:
        findings[name] = await _run_check_with_timeout(name, checks[name], timeout_seconds)

    async with trio.open_nursery() as nursery:
        for name in checks:
            nursery.start_soon(run_and_store_finding, name)
    return [(name, findings[name]) for name in checks]


async def _run_check_with_timeout(name: str, check: Check, timeout_seconds: float) -> Finding:
    try:
        with trio.move_on_after(timeout_seconds):
            return await check()
    except NovaCronError as exc:
        return from_error(
            "check.error", exc, "read the node's log", "novacron logs --level warning"
        )
    except Exception as exc:
        log.exception("a check of novacron doctor crashed", extra={"check": name})
        return failed(
            "check.crashed",
            f"the check crashed: {type(exc).__name__}: {exc}",
            "the node's log has the traceback; report it with a support bundle",
            "novacron logs --level error",
            "novacron support bundle",
        )
    return failed(
        "check.timeout",
        f"the check did not finish within {timeout_seconds:g} s",
        "look for an overloaded host or a hung file system, or allow more time",
        f"novacron doctor --timeout {min(600, 4 * timeout_seconds):g}",
    )
