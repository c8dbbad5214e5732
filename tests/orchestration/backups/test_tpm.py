"""What a guest stores in its TPM survives migrations and a restore from backup."""

import pytest

from novacron.orchestration.backups.requests import ReplaceFromBackup
from novacron.orchestration.frame.requests import OfVm, StopVm
from tests.orchestration import tpm_guest
from tests.orchestration.backups.nodes import assert_no_leftovers, back_up, migrate
from tests.orchestration.qemu_host import answering, boot, do, shell

pytestmark = pytest.mark.slow


async def test_a_value_in_the_tpm_survives_migrations_and_a_restore(a, b):
    await boot(a, "db", tpm=True)
    assert await shell(a, tpm_guest.store("kept"), "db") == "kept"
    await migrate(a, "b")
    assert await shell(b, tpm_guest.READ, "db") == "kept"
    await back_up(b)
    assert await shell(b, tpm_guest.store("lost"), "db") == "lost"
    await do(b, b.commands.stop, StopVm(vm="db", force=True))
    await do(b, b.backups.disks.replace, ReplaceFromBackup(vm="db", target="vault"))
    await assert_no_leftovers(b)
    await migrate(b, "a")
    await do(a, a.commands.start, OfVm(vm="db"))
    await answering(a, "db")
    assert await shell(a, tpm_guest.READ, "db") == "kept"
