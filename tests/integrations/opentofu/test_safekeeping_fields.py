"""The provider keeps up with the API's schedules and protections. These tests need no Go."""

import argparse
import json
import re

import pytest

from bench.harness import ROOT
from novacron.cli.backups.schedules import parse_time_of_day, parse_weekdays
from novacron.orchestration.backups.requests import SetBackupSchedule
from novacron.orchestration.sites.protection.requests import ProtectVms
from novacron.responses.backups import BackupSchedule
from novacron.responses.site_copies import SiteProtection

SOURCES = ROOT / "integrations/opentofu/internal/safekeeping"
ATTRIBUTES = {
    "protection": "name",
    "every_seconds": "every",
    "keep_seconds": "keep",
    "pool_map": "map_pool",
    "network_map": "map_network",
    "limit_bits_per_second": "limit",
}
"""The attributes whose names are those of an apply file, by the API's fields."""
EXCLUDED = {
    "schedule": {
        "managed_by": "marks what an apply file has created",
        "next_run_at": "changes by itself",
        "problems": "is a warning of the apply",
        "warnings": "is a warning of the apply",
        "plan": "is about a change, and no setting",
        "may_delete": "is among the problems",
    },
    "protection": {
        "managed_by": "marks what an apply file has created",
        "dry_run": "is no setting",
        "now": "is no setting",
        "replace": "is always set",
        "deleted_vms": "shows as drift of vms",
        "change_bytes_per_second": "changes by itself",
        "link_bytes_per_second": "changes by itself",
        "load": "changes by itself",
        "keeps_up": "changes by itself",
        "problem": "is a warning of the apply",
    },
}


@pytest.mark.parametrize(
    ("kind", "asked", "shown"),
    [("schedule", SetBackupSchedule, BackupSchedule), ("protection", ProtectVms, SiteProtection)],
)
def test_each_field_is_offered_or_excluded(kind, asked, shown):
    source = (SOURCES / f"{kind}_schema.go").read_text()
    offered = set(re.findall(r'tfsdk:"(\w+)"', source)) - {"id", "timeouts"}
    fields = {ATTRIBUTES.get(name, name) for name in (*asked.model_fields, *shown.__annotations__)}
    assert fields - offered == EXCLUDED[kind].keys(), "offer it, or exclude it with a reason"
    assert offered - fields <= {"project"}  # The API has a schedule's project in its name.


@pytest.mark.parametrize(
    ("kind", "parse"),
    [("time_of_day", lambda text: [parse_time_of_day(text)]), ("weekdays", parse_weekdays)],
)
def test_the_vectors_are_the_rules_of_the_command_line(kind, parse):
    def words(text):
        try:
            return sorted(parse(text))
        except argparse.ArgumentTypeError:
            return None

    cases = json.loads((ROOT / "tests/vectors/spellings.json").read_text())["words"][kind]
    assert {text: words(text) for text in cases} == cases
