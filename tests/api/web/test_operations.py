"""Each operation is on the web page, or among the exceptions that the manual lists."""

from __future__ import annotations

import json
import re
import runpy
import subprocess

import pytest

from novacron.api.operations.plans import NAME_PREFIX, PLANNED
from novacron.api.web.files import PAGE
from tests import npm
from tests.architecture.tree import ROOT

MANUAL = runpy.run_path(str(ROOT / "tools/generate/web_page.py"))
OPERATIONS = MANUAL["operations"]()
EXCEPTIONS = [name for row in MANUAL["EXCEPTIONS"] for name in row.operations]
MOST_ROWS = 16


def operations_of(method, route):
    """The names of those that a route of the page's source means. {} is a part known at run time."""
    path = route.partition("?")[0]
    for below_node in (path, re.sub(r"^(/nodes/[^/]+|\{\})(?=/)", "", path)):
        found = {
            name
            for name, (verb, template) in OPERATIONS.items()
            if verb == method and re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", template), below_node)
        }
        # /vms/plan is no VM's name.
        if literal := {name for name in found if OPERATIONS[name][1] == below_node}:
            return literal
        if found:
            return found
    return set()


@pytest.fixture(scope="module")
def requests():
    found = subprocess.check_output(["node", npm.installed(npm.PAGE_TOOLS) / "requests.mjs", PAGE])
    return [request for request in json.loads(found) if request[2] != "/session"]


def test_every_request_of_the_page_is_an_operation(requests):
    assert [(where, *rest) for where, *rest in requests if not operations_of(*rest)] == []


def test_every_operation_is_on_the_page_or_an_exception(requests):
    on_page = {name for _, *request in requests for name in operations_of(*request)}
    # The page's client asks for the dry run of whatever it sends.
    dry_runs = {NAME_PREFIX + name for name in PLANNED}
    assert sorted(OPERATIONS.keys() - on_page - dry_runs) == sorted(EXCEPTIONS)
    assert len(MANUAL["EXCEPTIONS"]) <= MOST_ROWS


def test_only_the_consent_to_a_plan_leads_past_it():
    sources = {
        path.name: path.read_text() for path in [*PAGE.glob("parts/*"), *PAGE.glob("views/*")]
    }
    senders = {name for name, text in sources.items() if re.search(r"\btransmit\b", text)}
    assert senders == {"api.js", "plans.js", "consent.js", "bulk.js"}


def test_no_other_operation_has_the_route_of_a_planned_one():
    """The page knows a planned change only by its method and path."""
    patterns = [re.sub(r"\{\w+\}", "[^/]+", " ".join(OPERATIONS[name])) for name in PLANNED]
    matching = {
        name
        for name, route in OPERATIONS.items()
        if any(re.fullmatch(pattern, " ".join(route)) for pattern in patterns)
    }
    assert matching == PLANNED.keys()


def test_the_manual_lists_the_exceptions():
    assert MANUAL["PAGE"].read_text() == MANUAL["rendered"](), "run make docs"
