"""A replica's state files are no older than its disks."""

import pytest

from novacron.orchestration.availability.replication import messages, rounds
from novacron.vm.live import point_in_time
from tests.orchestration.qemu_host import MIB, create
from tests.orchestration.replicas import next_round

STATE_NAME = "tpm-state.bin"


@pytest.mark.parametrize("is_holder_older", [False, True])
async def test_a_round_has_what_the_tpm_stored_while_it_began(hosts, monkeypatch, is_holder_older):
    open_running, stored = point_in_time.open_running, [b"no key"]

    async def read_all(*_):
        return {STATE_NAME: stored[-1]}

    def store_and_open(*arguments, **options):
        stored.append(b"key %d" % len(stored))
        return open_running(*arguments, **options)

    monkeypatch.setattr(rounds, "read_all", read_all)
    monkeypatch.setattr(point_in_time, "open_running", store_and_open)
    if is_holder_older:
        monkeypatch.setattr(messages.AMEND, "method", "replica.unknown")
        monkeypatch.setattr(messages.AMEND, "serve", lambda *_: None)
    async with hosts[0].running() as a, hosts[1].running() as b:
        await create(a, "db", tpm=True, replicate_seconds=3600, disk_bytes=MIB)
        await next_round(a)
        [round] = b.replication.replica_store.rounds()
        assert round.state(STATE_NAME) == stored[-2 if is_holder_older else -1]
