"""An empty mount point is never taken for a pool; an existing or a new pool is."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from novacron.vm.errors import VmInvalidError
from novacron.vm.storage import mounts, probes
from novacron.vm.storage.images import inspection
from novacron.vm.storage.images.store import inspect
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.pool_identity import PoolMismatchError, create_identity, read_identity
from novacron.vm.storage.pools import Pools
from tests.vm.disk_files import qcow2_disk, ready_pools, settings


class Evidence:
    def __init__(self, vms=(), on_peers=""):
        self.vms, self.on_peers = vms, on_peers

    def recorded(self, pool):
        return {f"machines/{vm}": vm for vm in self.vms if pool == "tank"}

    async def identity_on_peers(self, pool):
        return self.on_peers


@pytest.fixture
def path(tmp_path):
    """As the release before identities left any directory."""
    for name in ("images", "machines", "incoming"):
        (tmp_path / "tank" / name).mkdir(parents=True)
    return tmp_path / "tank"


async def is_adopted(data, path, evidence):
    pools = Pools(settings(pools={"tank": str(path)}, shared_pools=("tank",)), data, evidence)
    await pools.prepare()
    try:
        await pools.check(pools.get("tank"))
    except PoolUnavailableError:
        assert not (path / "pool.json").exists()
        return False
    return (path / "pool.json").exists()


@pytest.mark.parametrize(
    ("recorded", "present", "adopted"),
    [("", "", True), ("a", "a", True), ("a", "", False), ("ab", "b", False), ("abc", "ab", True)],
)
async def test_adoption_follows_the_records(data_directory, path, recorded, present, adopted):
    for vm in present:
        (path / "machines" / vm).mkdir()
    assert await is_adopted(data_directory, path, Evidence(recorded)) == adopted


async def test_a_pool_that_peers_know_is_not_initialized_again(data_directory, path):
    evidence = Evidence(on_peers="11111111-1111-4111-8111-111111111111")
    assert not await is_adopted(data_directory, path, evidence)
    assert not await is_adopted(data_directory, path, Evidence())


async def test_a_mount_point_in_fstab_is_no_new_pool(data_directory, path, monkeypatch):
    monkeypatch.setattr(mounts, "FSTAB", path.with_name("fstab"))
    mounts.FSTAB.write_text(f"# comment\nserver:/vms {path}/ nfs defaults 0 0\n")
    assert not await is_adopted(data_directory, path, Evidence())


def test_nodes_that_initialize_a_pool_at_once_agree(path):
    with ThreadPoolExecutor(8) as threads:
        assert len(set(threads.map(create_identity, [path] * 8))) == 1


async def test_a_copy_has_the_identity_but_not_the_probe(data_directory, path):
    create_identity(path)
    copy = shutil.copytree(path, path.with_name("copy"))
    pools = await ready_pools(data_directory, pools={"tank": str(path), "copy": str(copy)})
    tank, other = pools.get("tank"), pools.get("copy")
    assert pools.status(tank).id == pools.status(other).id
    async with probes.temporary_probe(pools, tank) as name:
        assert await pools.in_thread(tank, partial(probes.probe_exists, name))
        assert not await pools.in_thread(other, partial(probes.probe_exists, name))
    assert list(tank.incoming.iterdir()) == []


@pytest.mark.parametrize("options", [(), ("-c",), ("-c", "-o", "compression_type=zstd")])
async def test_a_qcow2_that_ends_inside_its_last_cluster_is_refused(tmp_path, options):
    content = b"".join(str(number**7).encode() for number in range(9000))[: 3 * 65536]
    image = qcow2_disk(tmp_path / "a.qcow2", 8 * 1024**2, *options, content=content)
    await inspect(image)
    image.write_bytes(image.read_bytes().rstrip(b"\0")[:-2000])
    with pytest.raises(VmInvalidError):
        await inspect(image)


@pytest.mark.parametrize("options", [(), ("-o", "extended_l2=on")])
async def test_the_inspection_decodes_only_the_entries_in_use(tmp_path, monkeypatch, options):
    image = qcow2_disk(tmp_path / "a.qcow2", 8 * 1024**2, *options, content=b"x" * 3 * 65536)
    decoded, entries = [], inspection._entries

    def note(*arguments):
        decoded.extend(found := list(entries(*arguments)))
        return found

    monkeypatch.setattr(inspection, "_entries", note)
    await inspect(image)
    assert len(decoded) == 4, "the partition table and the content"


@pytest.mark.parametrize(("text", "cause"), [('{\n"id": 1,}', "line 2"), ('{"id": "x"}', "UUID")])
def test_a_damaged_identity_file_names_the_cause(tmp_path, text, cause):
    (tmp_path / "pool.json").write_text(text)
    with pytest.raises(PoolMismatchError, match=cause):
        read_identity(tmp_path)
