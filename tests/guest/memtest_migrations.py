"""Debian's memtest86+ rewrites and checks all RAM while it migrates. `make test-release` runs this."""

import os
import re

import pytest
import trio

from guest.isolation import isolate_network
from guest.memtest import APPEND, fetch_memtest
from novacron.orchestration.migration.requests import MigrateVm
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.qemu_host import MIB, bring, create, ended
from tests.vm_names import vm_named

pytestmark = pytest.mark.timeout(1800)

TEST, ERRORS, CLOCK = r"#(\d+) +\[", r"Errors: +(\d+)\D", r"Time: +(\d+:\d\d:\d\d)"
MIGRATIONS = 4
FIRST_INVERSIONS = 3
"""From this test on, memtest86+ fills all RAM with a pattern, and then checks and inverts it."""


@pytest.fixture(scope="module", autouse=True)
def _fetched_and_isolated():
    fetch_memtest()
    isolate_network()


def shown(parts, pattern):
    """Return every value that the screen has had. A migration prepends the source's log."""
    directory = parts.hypervisor.directory(vm_named(parts.inventory, "web").id)
    log = directory / "console.log"
    text = log.read_text(errors="replace") if log.exists() else ""
    return [int(number.replace(":", "")) for number in re.findall(pattern, text)]


async def finish_test(parts):
    """Wait until the test that is running now has checked all RAM."""
    seen = set()
    while len(seen) < 2:
        seen.update(shown(parts, TEST)[-1:])
        await trio.sleep(0.2)


async def test_memtest_counts_no_error_through_live_migrations(hosts):
    async with hosts[0].running() as here, hosts[1].running() as there:
        await bring(here, "memtest", fetch_memtest())
        vm = await create(here, "web", kernel="memtest", append=APPEND, memory_bytes=48 * MIB)
        while max(shown(here, TEST), default=0) < FIRST_INVERSIONS:
            await trio.sleep(0.2)
        for _ in range(MIGRATIONS):
            request = MigrateVm(vm="web", to=there.context.own.name)
            await ended(here, await here.migration.migrate(request, "test"))
            here, there = there, here
            await finish_test(here)
            assert set(shown(here, ERRORS)) == {0}
            clock = shown(here, CLOCK)
            assert clock == sorted(clock), "the guest has booted again"
            assert clock[-1] > 0

        # The control: it does count a page that changes behind its back.
        guest = here.power.guest_of(vm)
        line = {"command-line": f"gpa2hva {24 * MIB}"}
        address = int((await guest.execute("human-monitor-command", line)).split()[-1], 16)
        with open(f"/proc/{guest.process.pid}/mem", "wb", buffering=0) as memory:
            while not any(shown(here, ERRORS)):
                os.pwrite(memory.fileno(), os.urandom(8), address)
                await trio.sleep(0.2)
