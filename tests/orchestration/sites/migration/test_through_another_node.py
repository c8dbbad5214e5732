"""A migration to another site is requested at a node that does not have the VM."""

from unittest.mock import patch

import pytest

from novacron.orchestration.component import Orchestration
from novacron.orchestration.nodes.calls import CALL, ForwardedCaller, ForwardedRequest
from novacron.orchestration.sites.migration import offers
from novacron.security import Role
from tests.orchestration.sites.migration.test_between_sites import migrate
from tests.orchestration.sites.recovery.test_two_sites import TINY, done, has_left, sites, vm_of
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_only_an_administrator_migrates_a_vm_of_another_node(tmp_path):
    async with sites(tmp_path, main=2) as ([owner, other], [dr]):
        await done(owner, f"nodes/{owner.name}/vms", name="payroll", start=False, **TINY)
        await owner.call("PATCH", "vms/payroll", name="db")
        await until(lambda: not has_left(other, "db"))
        operator = ForwardedCaller(kind="token", name="ops", role=Role.OPERATOR, resources=("*",))
        request = ForwardedRequest(
            name="site.migrate", request={"vm": "db", "site": "dr"}, caller=operator
        )
        refused = await CALL.call(other.real[Orchestration].context.peers, owner.id, request)
        assert refused.problem["status"] == 403
        assert "admin" in str(refused.problem)

        with patch.object(offers, "checked_vm", wraps=offers.checked_vm) as received:
            assert "db can migrate" in await migrate(other, "db", "--to", "dr/", "--dry-run")
            assert "migrated db to dr/dr-1" in await migrate(other, "db", "--to", "dr/")
        assert {call.args[0].machine.former_names for call in received.call_args_list} == {()}
        assert vm_of(dr, "db")
        await until(lambda: has_left(owner, "db"))
