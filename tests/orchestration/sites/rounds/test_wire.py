"""What travels, and what the receiver makes of it. The sender's disk is in memory."""

import os
import secrets
import zlib
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest
import trio
import trio.testing
import zstandard

from novacron.config.schema import VmSettings
from novacron.files.stored import new_id
from novacron.orchestration.sites.rounds import compression, differences, frames
from novacron.orchestration.sites.rounds.frames import Channel, Kind, Offer, RoundInterruptedError
from novacron.orchestration.sites.rounds.transmission import Progress, transmitting
from novacron.pacing.rates import Bucket
from novacron.units import MIB
from novacron.vm.archive.members import encode_vm_spec_json
from novacron.vm.errors import VmCapacityError, VmConflictError, VmError, VmInvalidError
from novacron.vm.qemu.access import QemuGroup
from novacron.vm.site_copies import clusters, connections, history, sources
from novacron.vm.site_copies.clusters import CLUSTER_BYTES
from novacron.vm.site_copies.copy import CopyDamagedError
from novacron.vm.site_copies.manifest import Manifest, Part
from novacron.vm.site_copies.restoring import restore_round
from novacron.vm.site_copies.sources import Source, known_of
from novacron.vm.site_copies.store import CopyStore
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage import nbd
from novacron.vm.storage.pools import Pools
from tests.orchestration.replicas import content as content_of
from tests.orchestration.sites.rounds.streams import KIB, link_to, noise


@pytest.fixture
async def store(new_data_directory):
    pools = Pools(VmSettings(reserved_disk_bytes=0), new_data_directory())
    assert await pools.prepare() == []
    store = CopyStore(pools, "local")
    yield store
    await store.aclose()


class Primary:
    """A VM with one disk, whose writes are tracked since each round."""

    def __init__(self, store, content, pairing="dr", project=""):
        self.content, self.dirty, self.sent = bytearray(content), {}, {}
        disk = Disk(name="root", file="machines/x/root.qcow2", size_bytes=len(content), slot=10)
        self.vm = Vm(id=new_id(), name="db", memory_bytes=64 * MIB, disks=(disk,))
        self.copy = store.copy(pairing, project, self.vm.id)

    def write(self, offset, data):
        self.content[offset : offset + len(data)] = data
        for marked in self.dirty.values():
            marked.update(clusters.clusters_in(offset, len(data)))

    async def read(self, offset, length):
        return memoryview(bytes(self.content[offset : offset + length]))

    async def extents(self, offset, length):
        if self._since is None:
            return [nbd.Extent(offset, length, 0)]
        return [nbd.Extent(one * CLUSTER_BYTES, 1, nbd.DIRTY) for one in self._since]

    def manifest(self):
        id, spec = secrets.token_hex(8), encode_vm_spec_json(self.vm, {}).decode()
        part = Part(member="root.qcow2", key="root", size_bytes=len(self.content), version=id)
        return Manifest(id=id, taken_at=1, spec=spec, parts=(part,))

    async def send(self, limit=None, **options):
        """Return the bytes on the wire, in both directions."""
        manifest = self.manifest()
        self.dirty[manifest.id] = set()
        async with link_to(self.copy, **options) as link:
            channel = Channel(link, limit)
            async with transmitting(channel, Progress()) as transmission:
                known = known_of(manifest.parts[0], (await transmission.state()).parts)
                self._since = self.dirty.get(known.since) if known else None
                source = Source(manifest.parts[0], self, known, self._since is not None)
                await transmission.send(manifest, [source])
                await transmission.commit()
        self.sent[manifest.id] = bytes(self.content)
        return channel.wire_bytes

    async def assert_rounds_intact(self):
        assert [one.id for one in await self.copy.rounds()] == list(self.sent)
        for id, content in self.sent.items():
            async with self.copy.reading(id) as round:
                assert round.parts[0].part.size_bytes == len(content)
                assert (
                    sha256(await round.parts[0].read(0, len(content))).digest()
                    == sha256(content).digest()
                )

    async def restore(self, id):
        """Return the disk of a VM that is made from a round."""

        async def unchanged(vm):
            return vm

        pools = self.copy.scope.pools
        vm, _ = await restore_round(pools, self.copy, id, new_id(), unchanged, pool_map={})
        return self.copy.pool.path_of(vm.disks[0].file)

    def damage(self):
        with (self.copy.history.directory / "1.base").open("r+b") as base:
            base.seek(3 * CLUSTER_BYTES)
            base.write(b"rot")

    async def remove(self, ids):
        await self.copy.remove_rounds(ids)
        self.sent = {id: content for id, content in self.sent.items() if id not in ids}


async def test_scattered_writes_cost_their_own_compressed_bytes(store):
    db = Primary(store, noise(8 * MIB))
    assert await db.send() < 1.01 * 8 * MIB
    pages = [noise(4 * KIB, n + 1).hex().encode() for n in range(64)]
    for number, page in enumerate(pages):
        db.write(number * 2 * CLUSTER_BYTES + number % 8 * 8 * KIB, page)
    before = await db.copy.used_bytes()
    assert await db.send() < 1.1 * sum(len(zstandard.compress(one)) for one in pages)
    assert await db.copy.used_bytes() - before < 48 * 8 * KIB
    assert await db.send() < 2 * KIB
    db.dirty.clear()
    db.write(MIB, noise(8 * KIB, 99))
    assert await db.send() < 12 * KIB, "without tracking, the disk is compared"
    await db.assert_rounds_intact()


async def test_a_changed_row_costs_only_its_sectors(store):
    db = Primary(store, noise(2 * MIB) + bytes(CLUSTER_BYTES))
    await db.send()
    for number in range(32):
        # Some lie across two sectors or blocks, and some are zeros.
        row = noise(40, number + 1) if number % 4 else bytes(600)
        db.write(number * CLUSTER_BYTES + number * 1020, row)
    db.write(2 * MIB + 100, b"where nothing was")
    assert await db.send() < 32 * 1200
    await db.assert_rounds_intact()


async def test_small_files_that_move_are_found_even_where_the_round_overwrites_them(
    store, monkeypatch
):
    monkeypatch.setattr(frames, "BATCH_CLUSTERS", 4)
    monkeypatch.setattr(sources, "READ_CLUSTERS", 4)
    monkeypatch.setattr(frames, "WINDOW_BATCHES", 1)

    def files(seeds):
        return b"".join(noise(6 * KIB, seed) + bytes(2 * KIB) for seed in seeds)

    db = Primary(store, files(range(32)) + bytes(256 * KIB))
    await db.send()
    db.write(0, files(range(100, 132)) + files(reversed(range(32))))
    assert await db.send() < 1.1 * 32 * 6 * KIB
    await db.assert_rounds_intact()


async def test_blocks_are_shared_only_within_a_project_and_pairing(store):
    data = noise(2 * MIB)
    first = Primary(store, data, project="shop")
    await first.send()
    shifted = noise(12 * KIB, 1) + data[: -12 * KIB]
    same = Primary(store, shifted, project="shop")
    assert await same.send() < 0.1 * len(data)
    for other in ({"project": "bank"}, {"project": "shop", "pairing": "third"}):
        assert await Primary(store, shifted, **other).send() > len(data)
    await store.delete(first.copy)
    assert await first.copy.rounds() == []
    await same.assert_rounds_intact()


async def test_an_interrupted_round_resumes_from_a_later_point_in_time(store, monkeypatch):
    monkeypatch.setattr(frames, "BATCH_CLUSTERS", 8)
    monkeypatch.setattr(sources, "READ_CLUSTERS", 8)
    db = Primary(store, noise(1536 * KIB))
    for seed in (1, 2):  # the first round, and a later one
        with pytest.raises(RoundInterruptedError):
            await db.send(cut_at=1200 * KIB)
        await db.assert_rounds_intact()
        db.write(0, bytes(CLUSTER_BYTES))
        assert await db.send() < 520 * KIB
        db.write(0, noise(1536 * KIB, seed))
    # What has arrived of a state that the VM has gone back from does not stay.
    with pytest.raises(RoundInterruptedError):
        await db.send(cut_at=700 * KIB)
    last = list(db.sent)[-1]
    db.content, db.dirty = bytearray(db.sent[last]), {last: set()}
    await db.send()
    await db.assert_rounds_intact()


async def test_rounds_survive_the_removal_of_any_others(store):
    random, db = Random(1), Primary(store, noise(MIB // 2) + bytes(MIB // 2))
    for step in range(15):
        for _ in range(4):
            size = random.choice([512, 8 * KIB, 100 * KIB])
            data = random.choice([bytes(size), random.randbytes(size)])
            db.write(random.randrange(len(db.content) - size), data)
        if step % 10 == 4:
            db.content += bytes(CLUSTER_BYTES + 512)
        elif step % 10 == 9:
            del db.content[-3 * CLUSTER_BYTES :]
        await db.send()
        if len(db.sent) > 4:
            await db.remove(random.sample(list(db.sent)[:-1], 2))
            await db.assert_rounds_intact()
    newest = list(db.sent)[-1]
    await db.copy.remove_rounds(db.sent)
    assert [one.id for one in await db.copy.rounds()] == [newest]
    await db.copy.verify(newest)
    assert await db.copy.used_bytes() < 1.2 * len(db.content)


async def test_the_limit_and_a_full_pool_leave_the_last_round_usable(store, monkeypatch):
    db = Primary(store, noise(MIB))
    await db.send(limit_bytes=2 * MIB)
    db.write(0, noise(MIB, 1))
    with pytest.raises(VmCapacityError, match=r"other site refused.*storage limit.*of 2 MiB"):
        await db.send(limit_bytes=2 * MIB)
    with monkeypatch.context() as patch:
        patch.setattr(db.copy.scope.pools, "_reserved_bytes", 1 << 60)
        with pytest.raises(VmCapacityError, match="not enough space"):
            await db.send()
    db.copy.history._db.execute("PRAGMA max_page_count = 1")
    with pytest.raises(VmCapacityError, match="disk is full"):
        await db.send()
    await db.assert_rounds_intact()
    await db.send()
    await db.assert_rounds_intact()
    assert 2 * MIB < await store.used_bytes("dr") < 3 * MIB


async def test_damage_is_reported_and_the_next_round_repairs_it(store):
    db = Primary(store, noise(MIB))
    await db.send()
    db.damage()
    with pytest.raises(CopyDamagedError, match="checksum mismatch at offset 131072"):
        await db.copy.verify(*db.sent)
    damaged = list(db.sent)
    assert await db.send() < 8 * KIB
    with pytest.raises(CopyDamagedError):
        await db.restore(*damaged)
    assert content_of(await db.restore(list(db.sent)[-1])) == db.content
    await db.remove(damaged)
    await db.assert_rounds_intact()


async def test_damage_that_is_found_during_a_round_is_repaired_by_the_next(store):
    db = Primary(store, noise(256 * KIB))
    await db.send()
    db.damage()

    async def verify(manifest):
        with pytest.raises(CopyDamagedError):
            await db.copy.verify(next(iter(db.sent)))

    await db.send(approve=verify)
    await db.send()
    await db.copy.verify(list(db.sent)[-1])


@pytest.mark.parametrize("is_extended", [False, True])
async def test_a_lost_base_is_not_restored_as_zeros(store, is_extended):
    db = Primary(store, noise(128 * KIB) + bytes(128 * KIB))
    await db.send()
    (db.copy.history.directory / "1.base").unlink()
    if is_extended:
        db.write(192 * KIB, b"new")
        await db.send()
    with pytest.raises(CopyDamagedError):
        await db.restore(list(db.sent)[-1])


async def test_the_size_of_an_unfinished_round_does_not_affect_the_kept_ones(store):
    db = Primary(store, noise(128 * KIB))
    await db.send()
    db.copy.history.begin([db.manifest().parts[0].model_copy(update={"size_bytes": 1 << 46})])
    disk = await db.restore(*db.sent)
    [base] = disk.parent.glob("*.linked.qcow2")
    assert (content_of(disk), base.stat().st_size < MIB) == (db.content, True)


async def test_qemu_gets_no_write_access_to_the_base(store):
    db = Primary(store, noise(128 * KIB))
    await db.send()
    disk, base = await db.restore(*db.sent), db.copy.history.directory / "1.base"
    link = next(disk.parent.glob("*.linked.qcow2")).rename(disk.with_name("other.qcow2"))
    for path in (link, disk):
        QemuGroup(os.getegid(), disk.parent)._grant_write_permission(str(path), 0o060)
    assert (base.stat().st_mode & 0o777, disk.stat().st_mode & 0o060) == (0o440, 0o060)
    db.write(0, b"while linked")
    await db.send()
    link.unlink()
    await db.remove(list(db.sent)[:1])
    assert base.stat().st_mode & 0o777 == 0o640
    await db.assert_rounds_intact()


async def test_few_files_are_open_however_many_copies_and_parts_there_are(store, monkeypatch):
    def open_files():
        paths = (os.path.realpath(one) for one in Path("/proc/self/fd").iterdir())
        return [one for one in paths if one.startswith(str(all_vms[0].copy.pool.path))]

    monkeypatch.setattr(connections, "MAX_IDLE", 2)
    all_vms = [Primary(store, noise(4 * KIB, n), project=f"p{n}") for n in range(5)]
    for db in all_vms:
        await db.send()
    assert 0 < len(open_files()) <= 4
    for db in all_vms:
        await db.assert_rounds_intact()

    parts = [Part(member="a", key=f"k{n}", size_bytes=0, version="1") for n in range(5)]
    db.copy.history.begin(parts)
    monkeypatch.setattr(history, "BaseFile", None)
    assert not db.copy.history.fold(), "it opens no base for which it has no rows"
    await store.aclose()
    assert open_files() == []
    for late_use in (db.copy.history.rounds, db.copy.scope.block_index.clear):
        with pytest.raises(VmError, match="the node is stopping"):
            await db.copy.run(late_use)
    assert open_files() == []


async def test_a_receiver_that_only_pings_does_not_hold_the_round(autojump_clock):
    near, far = trio.testing.memory_stream_pair()
    receiver = Channel(far)
    async with receiver.alive():
        with pytest.raises(RoundInterruptedError, match="no progress for 30 minutes"):
            async with transmitting(Channel(near), Progress()) as transmission:
                await transmission.commit()
    assert trio.current_time() == frames.STALL_SECONDS


async def test_a_slow_frame_is_progress_at_both_ends(autojump_clock):
    near, far = trio.testing.memory_stream_pair()
    receiver, data = Channel(far), bytes(2 * MIB)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Channel(near, Bucket(KIB, 0)).send, Kind.DATA, data)
        with receiver.awaiting_peer():
            assert await receiver.receive() == (Kind.DATA, data)
    assert trio.current_time() > frames.STALL_SECONDS


async def test_a_round_that_is_refused_at_its_end_does_not_commit(store):
    db, calls = Primary(store, noise(MIB)), []

    async def approve(manifest):
        calls.append(manifest.vm.name)
        if len(calls) == 2:
            raise VmConflictError("db was\npromoted")

    with pytest.raises(VmConflictError, match="refused the round: db was promoted"):
        await db.send(approve=approve)
    assert (calls, await db.copy.rounds()) == (["db", "db"], [])


async def test_a_new_round_replaces_one_whose_link_hangs(store):
    db = Primary(store, noise(MIB))
    async with link_to(db.copy) as hung:
        await Channel(hung).receive()
        await db.send()
    assert "a later round has begun" in str(hung.outcome)
    await db.assert_rounds_intact()


async def test_the_rate_limit_paces_the_sender(autojump_clock):
    near, far = trio.testing.memory_stream_pair()
    await Channel(near, Bucket(100 * KIB, 0)).send(Kind.DATA, bytes(1000 * KIB))
    assert trio.current_time() == pytest.approx(10, abs=0.2)
    assert await Channel(far).receive() == (Kind.DATA, bytes(1000 * KIB))
    with pytest.raises(RoundInterruptedError, match="silent for 120 s"):
        await Channel(far).receive()


def test_the_stream_goes_on_when_its_level_changes(monkeypatch):
    levels = iter([3, 3, 1, 6])
    monkeypatch.setattr(compression, "REVIEW_BYTES", 0)
    monkeypatch.setattr(compression, "REVIEW_SECONDS", 0)
    assert [compression.next_level(9, busy) for busy in (0.1, 0.6, 0.95)] == [12, 9, 7]
    monkeypatch.setattr(compression, "next_level", lambda *_: next(levels))
    sender, receiver = compression.Compressor(), compression.Decompressor(400 * KIB)
    for data in (noise(200 * KIB, seed).hex().encode() for seed in range(4)):
        assert receiver.decompress(sender.compress(data), len(data)) == data


def offer(cluster, part=0):
    return Kind.OFFER, Offer(part, bytes(32), {cluster: [b"12345678"] + [b""] * 15}).encode()


def data(packed):
    """All sectors of the block that ``offer`` has."""
    return Kind.DATA, b"\xff" + packed


@pytest.mark.parametrize("want", [b"", b"\0\1\0\1", b"\0\1\0\0" + bytes(40)])
def test_a_reply_of_the_wrong_length_is_refused(want):
    with pytest.raises(VmInvalidError, match="does not fit its offer"):
        differences.answer(b"", [clusters.Cluster(0, clusters.ZERO_CLUSTER, b"")], want)


async def test_an_invalid_stream_is_refused_and_changes_no_round(store):
    db = Primary(store, noise(MIB))
    await db.send()

    def begin(**changes):
        fields = db.manifest().model_dump() | changes
        text = Manifest.model_construct(**fields).model_dump_json(warnings=False)
        return Kind.BEGIN, zlib.compress(text.encode())

    good, part = begin(), db.manifest().parts[0].model_dump()
    cases = {
        "did not begin": [offer(0)],
        "exceeds": [(Kind.BEGIN, zlib.compress(bytes(2 * MIB)))],
        "parts.0.member": [begin(parts=[part | {"member": "../root.qcow2"}])],
        "not those of the VM": [begin(parts=[])],
        "another VM": [begin(spec=Primary(store, bytes(MIB)).manifest().spec)],
        "already has a round": [begin(id=next(iter(db.sent)))],
        "outside its disk": [good, offer(16)],
        "lies outside": [good, offer(0, part=1)],
        "out of order": [good, offer(1), offer(1)],
        "wrong length": [good, (Kind.OFFER, offer(0)[1][:-1])],
        "too many offers": [good, *map(offer, range(9))],
        "survey is out of order": [good, (Kind.ASK, frames.ASKED.pack(0, 1, False))],
        "not offered": [good, (Kind.DATA, b"")],
        "more data": [good, offer(0), data(zstandard.compress(bytes(16 * MIB)))],
        "less data": [good, offer(0), data(b"")],
        "has less data": [good, offer(0), (Kind.DATA, b"")],
        "cannot be decompressed": [good, offer(0), data(b"not zstd at all")],
        "match their checksum": [good, offer(0), data(zstandard.compress(noise(4 * KIB)))],
        "did not end with the checksum": [good, (Kind.END, bytes(32))],
    }
    for why, sent in cases.items():
        async with link_to(db.copy) as link:
            channel = Channel(link)
            for frame in sent:
                await channel.send(*frame)
            while (reply := await channel.receive())[0] != Kind.REFUSAL:
                pass
        assert isinstance(link.outcome, VmError)
        assert why in str(link.outcome)
        assert why in reply[1].decode()
    await db.assert_rounds_intact()
    with pytest.raises(VmInvalidError, match="not a valid id"):
        store.copy("dr", "", "../other")
