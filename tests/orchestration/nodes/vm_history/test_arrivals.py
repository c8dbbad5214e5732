"""The fate of a VM between a site's decision to take it and its creation there."""

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes.vm_history import census
from novacron.orchestration.sites.recovery import return_protection
from tests.orchestration.sites.recovery.test_two_sites import TINY, done, host, protect, sites

pytestmark = pytest.mark.slow


async def test_a_vm_that_is_arriving_does_not_count_as_deleted(tmp_path, monkeypatch):
    def fate():
        context = dr.real[Orchestration].context
        taken = census.take_census(context.cluster, context.own, host(dr).inventory.vms)
        return taken.fate(id, "db").state

    async def begin_and_ask(*arguments):
        await begin(*arguments)
        fates.append(fate())
        with monkeypatch.context() as later:
            later.setattr(census, "ARRIVAL_SECONDS", 0)
            fates.append(fate())

    begin, fates = return_protection.begin, []
    monkeypatch.setattr(return_protection, "begin", begin_and_ask)
    async with sites(tmp_path) as ([main], [dr]):
        id = (await done(main, "vms", name="db", tags=["prod"], start=False, **TINY))["vm"]["id"]
        await protect(main, "db", every_seconds=3600)
        await done(main, "sites/dr/switch", vms=["db"])
        assert (*fates, fate()) == ("unknown", "deleted", "here")
