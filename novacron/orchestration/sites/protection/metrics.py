"""Exports the status of copies. A partner's VMs are only counted: their names are its text."""

from __future__ import annotations

from collections import Counter
from typing import Final

from novacron.observe import Gauge
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.pairing.site_peers import Sites
from novacron.orchestration.sites.protection.status import SiteReport

INTERVAL_SECONDS: Final = 10.0

COPIED_AT = Gauge(
    "novacron_site_copy_timestamp_seconds",
    "The point in time that the copy of this node's VM at another site holds; 0 before the first round.",
    ("vm", "site"),
)
INTERVAL = Gauge(
    "novacron_site_copy_interval_seconds",
    "How often a VM of this node is to be copied to another site.",
    ("vm", "site"),
)
FAILING = Gauge(
    "novacron_site_copy_failing",
    "1 if the last round of a VM of this node to another site failed, or that site does not confirm the copy.",
    ("vm", "site"),
)
LOAD = Gauge(
    "novacron_site_protection_load_ratio",
    "The change rate of protected VMs, divided by the predicted bandwidth or the limit. Above 1 the interval cannot be kept.",
    ("protection", "site"),
)
HELD = Gauge(
    "novacron_site_held_copies",
    "The copies that the cluster holds for another site, by state: ok, first, failing, late, ended or locked.",
    ("site", "state"),
)
USED = Gauge(
    "novacron_site_storage_used_bytes",
    "What the copies of another site take in the cluster.",
    ("site",),
)
GRANTED = Gauge(
    "novacron_site_storage_limit_bytes", "What the copies of another site may take.", ("site",)
)

Series = tuple[Gauge, tuple[str, ...]]


class SiteMetrics:
    def __init__(self, context: NodeContext, sites: Sites, report: SiteReport) -> None:
        self._own, self._sites, self._report = context.own, sites, report
        self._exported: set[Series] = set()
        self.controller = Controller(
            "export the metrics of sites", self._export, after=context.cluster.wait_started
        )

    async def _export(self, key: str) -> float:
        values = self._values()
        for gauge, labels in self._exported - values.keys():
            gauge.remove(*labels)
        for (gauge, labels), value in values.items():
            gauge.set(value, *labels)
        self._exported = set(values)
        return INTERVAL_SECONDS

    def _values(self) -> dict[Series, float]:
        overview = self._report.overview(self._sites.pairings())
        failed = {
            (one.vm_id, one.pairing)
            for one in self._report.progress().values()
            if one.error or one.confirmed.fault
        }
        values: dict[Series, float] = {}
        sending = set()
        for one in overview["sent"]:
            if one["node"] == self._own.name and one["state"] != "standby":
                labels = one["name"], one["site"]
                values[COPIED_AT, labels] = one["copied_at"] or 0.0
                values[INTERVAL, labels] = one["every_seconds"]
                values[FAILING, labels] = (one["id"], self._sites.pairing(one["site"]).id) in failed
                sending.add((one["protection"], one["site"]))
        for protection in overview["protections"]:
            labels = protection["name"], protection["site"]
            if labels in sending and protection["load"] is not None:
                values[LOAD, labels] = protection["load"]
        states = Counter[tuple[str, str]]((one["site"], one["state"]) for one in overview["held"])
        for labels, number in states.items():
            values[HELD, labels] = number
        for site in overview["sites"]:
            if site["storage_bytes"] and site["state"] == "paired":
                values[USED, (site["name"],)] = site["used_bytes"]
                values[GRANTED, (site["name"],)] = site["storage_bytes"]
        return {series: float(value) for series, value in values.items()}
