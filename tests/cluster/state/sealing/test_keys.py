"""Sealed secrets, the files of their keys, and the records that a release has stored."""

import json
import tarfile
from types import SimpleNamespace

import pytest

from novacron.cluster.state.errors import SecretUnavailableError, StateInvalidError
from novacron.cluster.state.sealing.clear_text import clear_records, files_with_clear_text
from novacron.cluster.state.sealing.keys import ClusterKeys, id_of, seal_with
from novacron.data_directory import DataDirectory
from novacron.orchestration.backups.records import TARGETS, Target
from novacron.orchestration.storage.ceph.pools import CEPH_POOLS, CephPool
from novacron.security.keys.keyring import Keyring
from novacron.security.storage import make_directories
from novacron.vm.backups.location import Location
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools
from novacron.vm.storage.rbd.settings import CephSettings
from tests.compat.stored_data import STORED_VMS

KEY = bytes(range(100, 132))


def keyring_in(root):
    root.mkdir(exist_ok=True)
    make_directories(DataDirectory(root))
    keyring = Keyring(DataDirectory(root))
    keyring.open()
    return keyring


@pytest.fixture
def keys(tmp_path):
    keys = ClusterKeys(DataDirectory(tmp_path), keyring_in(tmp_path))
    keys.add(KEY)
    return keys


def test_a_secret_opens_only_unchanged_and_with_its_context(keys):
    sealed = seal_with(KEY, "sëcret\n", "user ada")
    assert keys.open(sealed, "user ada") == "sëcret\n"
    changed = sealed[:40] + ("A" if sealed[40] != "A" else "B") + sealed[41:]
    for text in (changed, sealed[:50], "", "v2" + sealed[2:]):
        with pytest.raises(StateInvalidError):
            keys.open(text, "user ada")
    with pytest.raises(StateInvalidError, match="another record"):
        keys.open(sealed, "user bob")


def test_the_key_files_are_useless_without_the_keyring_of_their_node(keys, tmp_path):
    assert KEY not in (tmp_path / "secrets/cluster-keys" / id_of(KEY)).read_bytes()
    stolen = ClusterKeys(DataDirectory(tmp_path), keyring_in(tmp_path / "other"))
    stolen.load()
    with pytest.raises(SecretUnavailableError, match="lacks the cluster key"):
        stolen.open(seal_with(KEY, "secret", "a test"), "a test")


def test_an_older_release_refuses_sealed_records_and_a_changed_url_opens_nothing(keys):
    clear = Target(name="vault", location=Location(url="/mnt/a", password="secret"))
    target = clear.with_sealed_secrets(seal_with(KEY, clear.secrets_text(), clear.context))
    settings = CephSettings(rbd_pool="vms", user="u", key="", options={})
    puts = (
        TARGETS.put("a", target),
        CEPH_POOLS.put("a", CephPool(settings=settings, sealed_key="x")),
    )
    assert clear_records(dict([*puts, TARGETS.put("b", clear)])) == ["backup-targets/b"]
    with pytest.raises(ValueError, match="password"):
        Location.model_validate(json.loads(puts[0].value)["location"])
    with pytest.raises(ValueError, match="key"):
        CephSettings.model_validate(json.loads(puts[1].value)["settings"])
    assert TARGETS.decode(puts[0].value).whole_location(keys.open) == clear.location
    with pytest.raises(StateInvalidError):
        TARGETS.decode(puts[0].value.replace(b"/mnt/a", b"/mnt/b")).whole_location(keys.open)


@pytest.mark.slow
async def test_what_a_release_stored_is_found_and_its_saved_ceph_key_is_encrypted(tmp_path):
    with tarfile.open(STORED_VMS / "3012f1f5.tar.gz", "r|gz") as archive:
        for one in archive:
            place, found, name = one.name.partition("/vm/rbd/")
            if one.isfile() and found:
                path = tmp_path / place.replace("/", "-") / "vm/rbd" / name
            elif one.isfile() and "collections.db" in one.name:
                path = tmp_path / "replicas" / one.name.replace("/", "-")
            else:
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(archive.extractfile(one).read())
    assert await files_with_clear_text([tmp_path / "replicas"])
    pool = min(tmp_path.glob("*/vm/rbd/fast"))
    root, stored = pool.parents[2], json.loads((pool / "settings.json").read_text())
    assert await files_with_clear_text([pool]) == [pool / "settings.json"]
    keyring, pools = keyring_in(root), SimpleNamespace(configured=dict, add=lambda pool: None)
    for _ in range(2):
        saved = SavedRbdPools(DataDirectory(root), pools, keyring)
        await saved.load()
        server = saved.servers["fast"]
        assert {"settings": server.client.settings.model_dump(), "node": server.node} == stored
        assert not any(stored["settings"]["key"] in one.read_text() for one in pool.glob("*.*"))
    assert await files_with_clear_text([pool]) == []
