"""The secrets of a cluster of whole nodes, through an upgrade and what may follow it."""

import base64
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.state import backup_file
from novacron.cluster.state.errors import SecretUnavailableError
from novacron.cluster.state.sealing import erasure, scrub, service
from novacron.cluster.state.sealing.clear_text import clear_records, files_with_clear_text
from novacron.cluster.state.sealing.keys import key_id_in
from novacron.cluster.state.voters import process
from novacron.network.errors import ConnectError
from novacron.orchestration.backups.host_shutdown import _saved_location
from novacron.orchestration.backups.records import TARGETS, Target
from novacron.orchestration.nodes import departures, scrubs
from novacron.orchestration.storage.ceph.pools import CEPH_POOLS, CephPool
from novacron.security import Security
from novacron.security.keys.keyring import Keyring
from novacron.vm.backups.location import Location
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.rbd.client import CephClient, unreachable_error
from novacron.vm.storage.rbd.settings import CephSettings
from tests.cluster.state.sealing import etcd_log
from tests.cluster.state.sealing.site import members, new_master_key
from tests.sampling import soak_only
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

S3 = Location(
    url="s3:http://127.0.0.1/bucket",
    password='päss "word" \\ of the bucket',
    s3_access_key_id="AKIA-OF-THE-BUCKET",
    s3_secret_key="secret/key+of+the+bucket",
)
SFTP = Location(
    url="sftp:backup@127.0.0.1:/srv", password="of a removed target", ssh_key="BEGIN\nssh key\nEND"
)
CEPH_KEY = base64.b64encode(os.urandom(28)).decode()
SECRETS = [S3.password, S3.s3_access_key_id, S3.s3_secret_key, SFTP.password, SFTP.ssh_key]


@pytest.fixture
def older(monkeypatch):
    """While ``is_set``, no node answers the request by which this release is recognised."""
    monkeypatch.setattr(scrub, "PATIENCE_SECONDS", 600.0)
    monkeypatch.setattr(process, "START_TIMEOUT_SECONDS", 600.0)
    monkeypatch.setattr(departures, "EXTEND_SECONDS", 600.0)
    monkeypatch.setattr(erasure, "POLL_SECONDS", 0.5)
    monkeypatch.setattr(erasure, "MAX_RETRY_SECONDS", 3.0)
    flag, ask = SimpleNamespace(is_set=True), service._request_report
    can_seal = service.ClusterSecrets.can_seal

    async def request_report(session):
        if flag.is_set:
            raise ConnectError("no such method")
        return await ask(session)

    async def can_seal_unless_alone(self):
        return not (flag.is_set and not self._other_nodes()) and await can_seal(self)

    monkeypatch.setattr(service, "_request_report", request_report)
    monkeypatch.setattr(service.ClusterSecrets, "can_seal", can_seal_unless_alone)
    return flag


async def store_target(member, name, location):
    """`backup target add` would contact the server."""
    target = location and Target(name=name, location=location)
    await (await member.state.collections()).update(TARGETS, name, lambda _: target)


async def location_on(member, name):
    library = (await member.real["backups"].use()).targets._library
    return library.location(await library.find_target(name))


async def wait_sealed(*members):
    """Until only etcd's files have clear text."""
    for member in members:
        records = (await member.state.collections()).records
        await until(lambda records=records: not clear_records(records()), 600, every=0.2)
        beside_etcd = member.directory.state.glob
        while await files_with_clear_text(one for one in beside_etcd("*") if one.is_file()):
            await trio.sleep(0.5)


async def scrubbed(member):
    task = await member.scrub()
    assert task.state == "done", task.error
    return task.result["files"]


async def refusal(member):
    task = await member.scrub()
    assert task.state == "failed"
    return task.error["why"]


async def no_ceph(client):
    raise unreachable_error(client.pool)


def ceph_key_on(member):
    server = member.real["ceph"].saved.servers.get("fast")
    return server and server.client.settings.key


async def check_an_interrupted_scrub(member):
    """It ends after the first restart, when etcd has itself purged the file with clear text."""
    voter = (await member.state.service()).voter

    async def find_files(self):
        return [Path("0-0.wal")]

    async def fill_log(self, file):
        return 0

    async def try_snapshot(self, index):
        raise VmUnavailableError("cannot scrub", why="a renewal has failed")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scrub.EtcdScrub, "find_files", find_files)
        patch.setattr(scrub.EtcdScrub, "_fill_log", fill_log)
        patch.setattr(scrub.EtcdScrub, "_try_snapshot", try_snapshot)
        assert await refusal(member) == "a renewal has failed"
    assert b"--snapshot-count" in Path(f"/proc/{voter._pid}/cmdline").read_bytes()
    assert (await member.doctor()).code == "secrets.scrub_interrupted"
    assert await scrubbed(member) == 0
    assert b"--snapshot-count" not in Path(f"/proc/{voter._pid}/cmdline").read_bytes()


async def check_what_stops_a_scrub(a, b, c):
    """Ends with *c* stopped."""
    voter, secrets_of_b = (await a.state.service()).voter, await b.state.secrets()
    pid, report = voter._pid, await secrets_of_b.report()

    async def find_files(self):
        return [Path("0-0.wal")]

    async def report_full():
        return report._replace(has_room=False)

    async def keep_short_lease():
        return False

    async def fill_log_and_lose_a_voter(self, file):
        await c.stop()
        patch.setattr(scrub, "PATIENCE_SECONDS", 0.0)
        return 0

    async def fill_log_and_lose_a_lease(self, file):
        once.setattr(of_c, "_extend_own_lease", keep_short_lease)
        return 0

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scrub.EtcdScrub, "find_files", find_files)
        patch.setattr(scrub.EtcdScrub, "_fill_log", fill_log_and_lose_a_voter)
        with (await b.state.scrub()).announced():
            assert await refusal(a) == "b is scrubbing its own"
        with patch.context() as once:
            once.setattr(secrets_of_b, "report", report_full)
            assert (await refusal(a)).startswith("b has less than 256 MiB free")
        with patch.context() as once:
            of_c = (await c.real["nodes"].use()).departures
            once.setattr(of_c, "_extend_own_lease", keep_short_lease)
            assert (await refusal(a)).endswith("have not extended their leases: c")
        patch.setattr(scrubs, "RENEW_SECONDS", 3600.0)
        with patch.context() as once:
            once.setattr(scrub.EtcdScrub, "_fill_log", fill_log_and_lose_a_lease)
            assert (await refusal(a)).endswith("have not extended their leases: c")
        assert (await refusal(a)).startswith("etcd is not serving on")
    assert (c.real, voter._pid) == (None, pid)


async def test_an_upgrade_leaves_no_clear_text_and_every_node_keeps_its_access(
    older, tmp_path, monkeypatch
):
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    everything = [*SECRETS, PASSWORD, CEPH_KEY]
    monkeypatch.setattr(CephClient, "connect", no_ceph)
    ceph = CephSettings(rbd_pool="vms", user="u", key=CEPH_KEY, options={}, id="1")
    async with members(tmp_path, "abc") as (a, b, c):
        await store_target(a, "bucket", S3)
        await store_target(a, "gone", SFTP)
        await b.join(a)
        for member in (a, b):
            await member.wait_serving(1, 1)
        await store_target(a, "gone", None)
        await b.call("POST", "backup-targets", name="vault", location=vault, password=PASSWORD)
        collections = await a.state.collections()
        await collections.update(CEPH_POOLS, "fast", lambda _: CephPool(settings=ceph))

        # The control: older nodes get clear records, and the search finds them.
        await until(lambda: all(ceph_key_on(one) == CEPH_KEY for one in (a, b)))
        await until(lambda: any("collections" in x for x in b.files_with(CEPH_KEY)), every=1)
        for secret in everything:
            assert any(name.endswith(".wal") for name in a.files_with(secret)), secret
        assert {"state/state.db", "state/etcd/data/member/snap/db"} <= a.files_with(*SECRETS)
        finding = await b.doctor()
        assert finding.code == "secrets.unencrypted"
        assert "backup-targets/bucket, backup-targets/vault, ceph-pools/fast" in finding.summary
        with pytest.raises(SecretUnavailableError, match="older release: a"):
            await (await b.state.secrets()).seal("seed", "a test")
        assert (await b.doctor()).summary.endswith("upgraded: a")
        assert await refusal(a) == "some secrets are not encrypted yet"
        with monkeypatch.context() as once:
            once.setattr(scrub, "clear_records", lambda records: [])  # As if they were removed.
            assert (await refusal(a)).endswith("run an older release: b")

        # By themselves, the nodes leave etcd alone.
        voter = (await a.state.service()).voter
        pid, older.is_set = voter._pid, False
        await wait_sealed(a, b)
        for member in (a, b):
            assert (await member.doctor()).commands == ("novacron cluster scrub",)
        assert voter._pid == pid
        learner = (await b.state.service()).voter
        pid = learner._pid
        assert await refusal(b) == "the voter a has not been scrubbed"
        assert learner._pid == pid

        await voter.stop()
        etcd_log.fill_nearly(*voter.directory.glob("data/member/wal/*.wal"))
        await (await a.state.service()).restart_voter(alone=False)
        for member in (a, b):
            assert await scrubbed(member) > 0
        assert await scrubbed(a) == 0
        await check_an_interrupted_scrub(a)
        # A new member is sent no old log.
        await c.join(a)
        for member in (a, b, c):
            await member.wait_serving(3)
            assert (await member.doctor()).status == "ok"
            assert await location_on(member, "bucket") == S3

        await a.call("POST", "backup-targets", name="new", location=vault, password=PASSWORD)
        await until(lambda: "new" in b.real["orchestration"].context.cluster.view(TARGETS))
        assert (await location_on(b, "new")).password == PASSWORD
        saved = base64.b64decode((await a.call("POST", "cluster/backup"))["data"])
        assert not any(".secret/" in key for key in backup_file.decode(saved).records)

        await check_what_stops_a_scrub(a, b, c)

        # Alone, without a quorum, and with other keys.
        for member in (a, c, b):
            await member.stop()
        keyring = Keyring(b.directory, b.settings["security.master_key"])
        keyring.open()
        keyring.rotate()
        b.settings["security.master_key"] = f"file:{new_master_key(tmp_path / 'next.key')}"
        keyring.rotate_master(b.settings["security.master_key"])
        b.master_key.unlink()
        assert _saved_location(lambda: keyring, b.directory, "bucket") == S3
        await b.start()
        assert ceph_key_on(b) == CEPH_KEY
        assert await location_on(b, "bucket") == S3

        await until(lambda: b.state.started_service.is_etcd_running)
        await b.state.recover(others_stay_off=True)
        assert (await b.call("GET", "backup-targets/new/backups"))["backups"] == []
        await b.stop()
        for member in (a, b, c):
            assert member.files_with(*everything) == set()


@soak_only
async def test_three_voters_are_scrubbed_one_after_another(older, tmp_path):
    async with members(tmp_path, "abc") as everyone:
        await store_target(everyone[0], "bucket", S3)
        for member in everyone[1:]:
            await member.join(everyone[0])
        for member in everyone:
            await member.wait_serving(3)
        older.is_set = False
        await wait_sealed(*everyone)
        for member in everyone:
            assert await scrubbed(member) > 0
        for member in everyone:
            assert member.files_with(*SECRETS) == set()
            assert await location_on(member, "bucket") == S3


async def test_a_removed_node_lacks_later_keys_and_one_that_joins_gets_all(tmp_path):
    async with members(tmp_path, "abc", {"dwcp.ass.voters": 1}) as (a, b, c):
        secrets = await a.state.secrets()
        first, second = [await secrets.seal("alone", "a test") for _ in range(2)]
        assert key_id_in(first) == key_id_in(second)
        await b.join(a)
        await until(lambda: secrets.is_enabled)
        earlier = await secrets.seal("earlier", "a test")
        removed = (await b.state.secrets()).keys
        await b.stop()
        await until(lambda: a.network.session(b.id) is None)
        assert await a.network.remove_member(b.id)
        await trio.to_thread.run_sync(a.real[Security].issuer().revoke, b.id, "key-compromise")
        later = await secrets.seal("later", "a test")
        assert removed.open(earlier, "a test") == "earlier"
        with pytest.raises(SecretUnavailableError):
            removed.open(later, "a test")

        # It has the keys before anything asks for them.
        await c.join(a)
        joined = (await c.state.secrets()).keys
        await until(lambda: key_id_in(later) in joined.held)
        assert joined.open(later, "a test") == "later"
        await until(lambda: c.state.started_secrets.is_enabled)
        from_c = await (await c.state.secrets()).seal("from c", "a test")
        assert secrets.keys.open(from_c, "a test") == "from c"

        await a.stop()
        await trio.to_thread.run_sync(c.real[Security].keyring.rotate)
        assert await (await c.state.secrets()).open(earlier, "a test") == "earlier"

        # A new key that only this node had would be lost with it.
        c.network.members.bump_incarnation(c.network.members.own.since)
        with pytest.raises(SecretUnavailableError, match="majority of the voters"):
            await (await c.state.secrets()).seal("alone", "a test")
