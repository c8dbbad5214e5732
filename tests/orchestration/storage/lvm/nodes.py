"""Nodes whose hosts see one LUN, each through its own LVM service and loop device."""

from __future__ import annotations

import contextlib
from types import SimpleNamespace

import trio

from novacron.orchestration.storage.lvm.requests import AddLvmPool
from tests.orchestration.qemu_host import until
from tests.orchestration.sharing import cluster_of
from tests.vm.storage.lvm.service.hosts import open_san

POOL = "san"
SETUP = {"setup": "tests.vm.storage.lvm.service.scsi_array:install"}
"""The arguments of ``add_host`` that give each service its stand-ins."""


@contextlib.contextmanager
def lun_with_hosts(directory, names, **more):
    """Yield the array, and by name the hosts that see its LUN.

    For a node in a process, set ``vm.lvm_service`` to a host's ``socket``, and run
    ``novacron pool add san --lvm DEVICE`` with its ``device``.
    """
    directory.mkdir()
    with open_san(directory, **more) as san:
        yield san, {name: san.add_host(**SETUP) for name in names}


async def add_pool(parts, lvm_host, name=POOL, **more):
    request = AddLvmPool(name=name, device=str(lvm_host.device), **more)
    return await parts.lvm.additions.add(request)


@contextlib.asynccontextmanager
async def san_cluster(
    names, new_data_directory, tmp_path, *, blind="", add=True, failover=False, **vm_settings
):
    """Yield ``members``, with the pool ``san`` unless not *add*, and the array ``san``.

    Each member has its ``lvm_host``. Those named in *blind* see another LUN instead. With one
    member that sees the LUN, the pool is local.
    """
    with contextlib.ExitStack() as stack:

        def start_hosts():
            seeing = [name for name in names if name not in blind]
            san, hosts = stack.enter_context(lun_with_hosts(tmp_path / "lun", seeing))
            if blind:
                hosts |= stack.enter_context(lun_with_hosts(tmp_path / "other", blind))[1]
            return san, hosts

        san, hosts = await trio.to_thread.run_sync(start_hosts)
        settings = {
            name: {"lvm_service": str(hosts[name].socket), **vm_settings.get(name, {})}
            for name in names
        }
        async with cluster_of(
            names, new_data_directory, tmp_path, failover=failover, **settings
        ) as members:
            for member in members:
                member.lvm_host = hosts[member.name]
            if add:
                await add_pool(members[0].parts, members[0].lvm_host)
                for member in (one for one in members if one.name not in blind):
                    await has_pool(member)
            yield SimpleNamespace(members=members, san=san)


async def has_pool(member, name=POOL):
    pools = member.parts.pools

    def is_available():
        pool = pools.configured().get(name)
        return pool is not None and pools.status(pool).state == "available"

    await until(is_available, f"pool {name} on {member.name}")


async def reserve_all_free_space(parts):
    """Make the pool full for this run of the node."""
    pools = parts.pools
    pools._reserved_bytes = (await pools.space(pools.get(POOL))).free_bytes


@contextlib.asynccontextmanager
async def local_pool_node(host, tmp_path, **vm):
    """Yield the parts of one node, from the fixture ``host``, with the local pool ``san``."""
    with lun_with_hosts(tmp_path / "lun", "a") as (_, hosts):
        try:
            async with host.running(lvm_service=str(hosts["a"].socket), **vm) as parts:
                await add_pool(parts, hosts["a"])
                yield parts
        finally:
            host.end()  # A QEMU would keep the loop devices.
