"""Checks that this node reaches each paired site, and that their clocks agree."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from novacron.orchestration.checks.doctor.findings import Finding, failed, ok, skipped, warning
from novacron.orchestration.checks.doctor.runner import Check
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron.orchestration.sites.pairing.administration import SiteAdministration

MAX_OFFSET_SECONDS: Final = 30.0
"""Far below the five minutes at which a site refuses a certificate that was just renewed."""


def site_checks(sites: SiteAdministration) -> Mapping[str, Check]:
    return {f"site {name}": partial(_check, sites, name) for name in sites.names()}


async def _check(sites: SiteAdministration, name: str) -> Finding:
    site = await sites.view(name)
    if site["state"] == "revoked":
        return skipped("site.revoked", "the pairing is revoked")
    if site["listener_problem"]:
        return failed(
            "site.listener",
            f"this node cannot listen for the site: {site['listener_problem']}",
            "free the port, or change sites.port or sites.listen_address",
        )
    if site["state"] == "invited":
        has_expired = (site["token_expires_at"] or 0) <= clock.wall()
        return warning(
            "site.invited",
            "the site has not joined" + (", and its token has expired" if has_expired else " yet"),
            f"run `novacron site join` there; `novacron site add {name}` makes a new token",
        )
    if not site["reachable"]:
        return failed(
            "site.unreachable",
            f"the site is unreachable: {site['problem']}",
            "see the runbook site-unreachable",
        )
    if abs(offset := site["clock_offset_seconds"] or 0.0) >= MAX_OFFSET_SECONDS:
        return warning(
            "site.clock",
            f"its clock is {abs(offset):.0f} s {'ahead of' if offset > 0 else 'behind'} this site's",
            "synchronise the clocks of both sites, or they may refuse each other's next certificates",
            "timedatectl set-ntp true",
        )
    if problems := [one["problem"] for one in site["addresses"] if one["problem"]]:
        return warning(
            "site.address",
            f"the site is reachable, but not at every address: {'; '.join(problems)}",
            f"start that node, or correct the list with `novacron site edit {name} --dial`",
        )
    way = f" through {site['through']}" if site["through"] else ""
    return ok(f"reachable{way}, round trip {1000 * (site['round_trip_seconds'] or 0):.0f} ms")
