"""Today's code on the people, projects and copies of two sites that lost power under a release.

What the release itself found in its archive is beside it. The values that follow from how the
archive was made (sites/make.py) are spelled out here, so that a wrong record cannot pass for right.
"""

from __future__ import annotations

import json
import time
from typing import Any, NamedTuple

import pytest

from tests.compat.enclosure import skip_without_enclosure
from tests.compat.sites.pair import FILLING_BYTES
from tests.compat.stored_data import STORED_SITES, expectations, run_on

pytestmark = pytest.mark.slow


class Opened(NamedTuple):
    made: dict[str, Any]
    known: dict[str, Any]
    """The records that the release found."""
    found: dict[str, Any]
    """What today's code finds and does."""

    def unchanged(self, part: str) -> Any:
        assert self.found["kept"][part] == self.known[part]
        return self.known[part]


@pytest.fixture(
    scope="module", params=sorted(STORED_SITES.glob("*.tar.gz")), ids=lambda path: path.name
)
def opened(request: pytest.FixtureRequest) -> Opened:
    skip_without_enclosure()
    record = json.loads(expectations(request.param).read_text())
    return Opened(record["made"], record["known"], run_on(request.param, "tests.compat.sites.look"))


def test_nothing_is_set_aside(opened: Opened) -> None:
    assert opened.found["set aside"] == []


def test_people_log_in_as_before(opened: Opened) -> None:
    """The TOTP key and the provider's client secret are sealed."""
    users = {one["name"] for one in opened.unchanged("users")}
    assert users == {"admin", "seller", "reader", "former", "visitor"}
    assert opened.unchanged("provider")["has_client_secret"]
    assert opened.found["logins"] == {
        "password": "seller",
        "wrong password": "login.refused",
        "disabled": "login.no_access",
        "no code": "code_required",
        "TOTP": "admin",
        "spent recovery code": "login.refused",
        "unspent recovery code": "admin",
        "provider": "visitor",
    }


def test_logins_and_tokens_keep_their_roles(opened: Opened) -> None:
    assert opened.unchanged("vms").keys() == {"blog_web", "shop_web"}
    assert opened.found["bearers"] == {
        "admin": {"roles": {"*": "admin"}, "sees": ["blog_web", "shop_web"]},
        "seller": {"roles": {"shop": "operator"}, "sees": ["shop_web"]},
        "reader": {"roles": {"shop": "viewer"}, "sees": ["shop_web"]},
        "visitor": {"roles": {"blog": "operator"}, "sees": ["blog_web"]},
        "token": {"roles": {"shop": "operator"}, "sees": ["shop_web"]},
        "former": "login.ended",
        "revoked": "login.ended",
    }


def test_roles_and_quotas_limit_what_members_create(opened: Opened) -> None:
    shop = opened.unchanged("projects")["shop"]
    assert (shop["used"]["cpus"], shop["quota"]["cpus"]) == (1, 2)
    assert opened.found["attempts"] == {
        "as a viewer": "api.forbidden",
        "in another project": "api.forbidden",
        "too many vCPUs": "project.quota",
        "too many VMs": "project.quota",
        "within the quota": "done",
    }


def test_the_sealed_password_of_a_target_opens_its_backup(opened: Opened) -> None:
    assert [(one["vm"], one["complete"]) for one in opened.unchanged("backups")] == [
        ("shop_web", True)
    ]
    # Every guest boots once more than the disk that it got has counted.
    assert opened.found["restored backup"] == 2


def test_the_usage_history_is_kept(opened: Opened) -> None:
    archived_day, last_day = opened.made["days"]
    stored = [[archived_day, 10], [last_day, 30]]
    assert [days[:2] for days in opened.found["usage archives"]] == [stored, stored]
    for graph in opened.found["graphs"]:
        assert graph["start"] < time.time() - 360 * 86400, "the graph spans a year"
        shown = [one for one in graph["cpu"] if one[0] <= last_day]
        assert shown == [one for one in stored if one[0] >= graph["start"]]


def test_the_sites_stay_paired_and_send_only_changes(opened: Opened) -> None:
    partners = {
        name: (one["name"], one["state"]) for name, one in opened.unchanged("sites").items()
    }
    assert partners == {"main": ("dr", "paired"), "dr": ("main", "paired")}
    assert [one["vms"] for one in opened.unchanged("protections")] == [["shop_web"]]
    assert opened.unchanged("rounds")[0]["changed_bytes"] >= FILLING_BYTES
    assert 0 < opened.found["sent bytes"] < FILLING_BYTES


def test_a_round_of_the_release_and_one_on_top_of_it_can_be_promoted(opened: Opened) -> None:
    assert opened.found["promoted"] == {"first": 2, "latest": 4}
