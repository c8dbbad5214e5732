"""A dry run predicts what a full pool refuses, also where only the task would find that."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from novacron.orchestration.component import Orchestration
from novacron.vm.storage.pool import Space
from tests.api.nodes import running
from tests.api.operations.test_vm_plans import make, plan_of
from tests.api.vm_layer import MIB, SMALL_VM, create_vm, ended

pytestmark = pytest.mark.slow


async def test_a_full_pool_refuses_the_dry_run_like_the_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "bulk").mkdir()
    async with running(tmp_path / "node", {"vm.pools": {"bulk": str(tmp_path / "bulk")}}) as node:
        await create_vm(node)
        await make(node, "POST", "/vms/web/disks", name="data", size_bytes=MIB, pool="bulk")
        await make(node, "POST", "/vms/web/snapshots", name="first")
        pools = node.real[Orchestration].host.pools

        kind = type(pools.storage(pools.get("bulk")))

        async def space(storage: Any) -> Space:
            return Space(2**40, 0 if storage.pool.name == "bulk" else 2**40)

        monkeypatch.setattr(kind, "space", space)
        for path, body in (
            ("/vms", {**SMALL_VM, "name": "db", "pool": "bulk"}),
            ("/vms/web/snapshots", {"name": "second"}),
            ("/vms/web/disks/root/move", {"pool": "bulk"}),
            ("/vms/web/restore", {"snapshot": "first"}),
            ("/vms/web/revert", {"snapshot": "first"}),
        ):
            refusal = (await plan_of(node, "POST", path, **body))["refusal"]
            async with node.client() as client:
                task = await ended(node, (await client.post(path, json=body)).json()["task"])
            assert task["state"] == "failed", path
            assert refusal is not None, path
            assert refusal["code"] == task["error"]["code"]
            assert "in pool bulk" in refusal["what"]
