"""Which VMs a name or a tag selects at a third site, which has copies of one VM from two sites."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from novacron.orchestration.sites.copies.records import COPIES, Ending
from novacron.orchestration.sites.recovery.chooser import CopyChooser
from novacron.orchestration.sites.recovery.requests import CopySelection
from tests.orchestration.sites.recovery.test_eligibility import copy

MOVED = copy("aaaa", tags=("prod",), ended_at=25, ending=Ending(reason="moved", site_name="dr"))
RENAMED = copy("aaaa", "shop", 30, 40, "dr", generation=25_000)
NAMESAKE = copy("bbbb", first=30, last=40, tags=("prod",))


@pytest.mark.parametrize(
    ("copies", "selection", "expected"),
    [
        ([MOVED, RENAMED, NAMESAKE], {"vms": ["web"]}, [NAMESAKE]),
        ([MOVED, RENAMED, NAMESAKE], {"tags": ["prod"]}, [NAMESAKE]),
        ([MOVED, RENAMED, NAMESAKE], {"vms": ["shop"]}, [RENAMED]),
        ([MOVED, RENAMED, NAMESAKE], {"vms": ["web"], "at": 22}, [MOVED]),
        ([MOVED], {"vms": ["web"]}, [MOVED]),
        # A lost site ends no copy.
        ([copy("aaaa", tags=("prod",)), RENAMED], {"tags": ["prod"]}, [RENAMED]),
    ],
)
async def test_an_ended_copy_selects_its_vm_only_if_it_is_the_newest(copies, selection, expected):
    held = {copy.key: copy for copy in copies}
    cluster = AsyncMock(view=lambda collection: held if collection is COPIES else {})
    chooser = CopyChooser(
        SimpleNamespace(inventory=SimpleNamespace(vms={}, past_names={})),
        SimpleNamespace(cluster=cluster, all=dict, of={}.get),
        SimpleNamespace(pairings=list),
        SimpleNamespace(labels=AsyncMock(return_value={})),
    )
    assert (await chooser.choose(CopySelection(**selection))).copies == expected
