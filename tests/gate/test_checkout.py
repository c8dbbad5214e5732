"""What the gate chooses in this checkout. Reading all of it is slow."""

from pathlib import Path

import pytest

from tests.gate.base import Checkout
from tests.gate.budget import SEEDS
from tests.gate.selection import Selection

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]

TRANSPORT = "novacron/dwcp/amst/links/wire.py"
FENCE = "novacron/orchestration/fence/core.py"
BACKUPS = "novacron/orchestration/backups/wiring.py"


@pytest.fixture(scope="module")
def reach():
    files = Checkout(ROOT).files()
    selection = Selection(ROOT, files, ())
    tests = (path for path in files if path.startswith("tests/") and "/test_" in path)
    return {test.removeprefix("tests/"): set(selection.reach(test)) for test in tests}


@pytest.mark.parametrize(
    ("changed", "test"),
    [
        (TRANSPORT, "contracts/test_links.py"),
        (TRANSPORT, "integration/test_transfers.py"),
        (FENCE, "orchestration/availability/failover/test_failover.py"),
        (FENCE, "model/cluster/test_faults.py"),
        (FENCE, "trials/test_seven_nodes.py"),
        (BACKUPS, "integration/test_web_page_backups.py"),
        (BACKUPS, "model/test_model.py"),
        ("novacron/api/web/page/main.js", "integration/test_web_page_sites.py"),
        (BACKUPS, "guides/test_story_backups.py"),
        ("docs/guide/ceph.md", "guides/test_story_servers.py"),
        ("tests/real_node.py", "orchestration/storage/test_trash.py"),
        ("tests/leaks.py", "database/test_migrations.py"),
        ("integrations/opentofu/main.go", "integrations/opentofu/test_provider.py"),
        ("guest/root/init", "integration/test_vm_commands.py"),
    ],
)
def test_a_change_chooses_the_tests_that_run_it(reach, changed, test):
    assert changed in reach[test]


@pytest.mark.parametrize(
    "test",
    [
        "contracts/test_links.py",
        "integration/test_transfers.py",
        "trials/test_seven_nodes.py",
        "bench/test_boot.py",
    ],
)
def test_a_change_to_backups_leaves_out_the_tests_of_other_subjects(reach, test):
    assert BACKUPS not in reach[test]


def test_every_file_of_the_product_is_reached(reach):
    """One that is not is loaded in a way that the gate cannot follow."""
    product = {path for path in Checkout(ROOT).files() if path.startswith("novacron/")}
    unreached = (
        product - reach["api/operations/test_every_operation.py"] - reach["cli/test_main.py"]
    )
    # Only `make docs` and the scripts of the Debian package run these.
    assert unreached == {"novacron/database/sqlite/snapshot.py", "novacron/vm/networks/teardown.py"}


def test_the_file_of_the_fixed_seeds_exists():
    """After a rename, the gate would pass without them."""
    assert SEEDS in Checkout(ROOT).files()
