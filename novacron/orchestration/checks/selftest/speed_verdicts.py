"""Runs a load in a guest, and turns the rates of both sides into the result of a check."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Final

from novacron.orchestration.checks.selftest import loads, speed_advice, speed_ratios
from novacron.orchestration.checks.selftest.guest_files import INSTALL_REMEDY
from novacron.orchestration.checks.selftest.guests import Guest
from novacron.orchestration.checks.selftest.host_loads import HostRates
from novacron.orchestration.checks.selftest.results import Check, CheckError
from novacron.orchestration.nodes.status import HostStatus

GUEST_PROGRAM: Final = "/opt/loads"


def guest_command(arguments: Sequence[str]) -> str:
    return shlex.join((GUEST_PROGRAM, *arguments))


async def require_loads(guest: Guest) -> None:
    """Raises CheckError. The rest of the test also works with a guest that has no loads."""
    version = await guest.shell(f"[ ! -x {GUEST_PROGRAM} ] || {GUEST_PROGRAM} version")
    if version != str(loads.VERSION):
        summary = "the test guest is of another release, and lacks the loads of this one"
        raise CheckError("guest.outdated", summary, INSTALL_REMEDY)


async def guest_rate(guest: Guest, arguments: Sequence[str]) -> float:
    return float((await guest.match(guest_command(arguments), loads.RATE_PATTERN))[0])


def merge(rounds: Sequence[HostRates]) -> HostRates:
    """Return the rates of all *rounds*, or why one of them has none."""
    if failed := [one for one in rounds if one.why_none]:
        return failed[0]
    rates = {load: [rate for one in rounds for rate in one.rates[load]] for load in rounds[0].rates}
    return rounds[0].model_copy(update={"rates": rates})


def circumstances_of(*hosts: HostStatus) -> speed_advice.Circumstances:
    return speed_advice.Circumstances(
        emulating_hosts=sorted({host.name for host in hosts if host.accelerator != "kvm"}),
        is_nested=any("hypervisor" in host.cpu_features for host in hosts),
    )


def judge(
    check: Check,
    subject: speed_ratios.Subject,
    guest: speed_ratios.Rates,
    host: HostRates,
    seen: speed_advice.Circumstances,
    remark: str = "",
) -> None:
    """A gap is only a warning: a slow guest works."""
    found = speed_ratios.compare(subject, guest, host.rates)
    check.figures.update(found.figures)
    summary = "; ".join(filter(None, (found.summary, remark)))
    if host.why_none:
        check.end(
            "left_out", "speed.no_host_rate", f"{summary}; no ratio: {host.why_none}", host.remedy
        )
    elif found.has_gap:
        cause = speed_advice.explain(subject, seen)
        check.end("warning", cause.code, summary, cause.remedy)
    else:
        check.passed(summary)
