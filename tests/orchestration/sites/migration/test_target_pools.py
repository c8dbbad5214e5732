"""Where the disks of a VM go that migrates from another site."""

from __future__ import annotations

from pathlib import Path

import pytest

from novacron.orchestration.frame.records.pairings import Grants, Pairing
from novacron.orchestration.sites.copies.records import Policy
from novacron.orchestration.sites.migration.target_pools import target_pools
from novacron.orchestration.sites.recovery.adaptation import Terms, former_of
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.pool import Capabilities, Pool

PRESENT = [Pool("local", Path()), Pool("ceph", Path(), capabilities=Capabilities())]


def vm(pool):
    root = Disk(id="root", name="root", pool=pool, file="f", size_bytes=1, slot=10)
    iso = Disk(name="cdrom", kind="cdrom", pool="ceph", file="i", size_bytes=1, slot=1)
    return Vm(name="db", memory_bytes=1, pool=pool, disks=(root, iso))


def pools(pool="ssd", *, chosen=(), mapped=(), former=None, granted=("ceph", "local", "nfs")):
    pairing = Pairing(name="main", id="p", grants=Grants(pools=granted))
    policy = Policy(every_seconds=0, keep_seconds=0, pool_map=dict(mapped))
    terms = Terms("main", pairing.grants, policy, (), {}, former and former_of(vm(former)))
    return target_pools(vm(pool), pairing, terms, dict(chosen), PRESENT, "dr-1")


@pytest.mark.parametrize(
    "options",
    [
        {"chosen": {"ssd": "ceph"}},
        {"mapped": {"ssd": "ceph"}},
        {"former": "ceph"},
        {"pool": "ceph"},
        {"granted": ("ceph",)},
    ],
)
def test_ceph_is_refused_and_never_replaced_in_silence(options):
    with pytest.raises(VmUnavailableError, match=r"in pool ceph.*not to Ceph.*--map-pool"):
        pools(**options)


def test_a_node_without_the_mapped_pool_refuses():
    with pytest.raises(VmUnavailableError, match=r"dr-1 has no such pool.*ssd=local"):
        pools(mapped={"ssd": "nfs"})


def test_the_operator_chooses_among_the_granted_pools():
    everything = {"ssd": "local", "ceph": "local"}
    assert pools() == pools(former="ceph", chosen={"ssd": "local"}) == everything
    with pytest.raises(VmInvalidError, match="has not granted pool local"):
        pools(chosen=everything, granted=("nfs",))
