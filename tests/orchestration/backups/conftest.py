import pytest

from novacron.orchestration.backups.requests import AddBackupTarget
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.networks.reserving import nodes
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository


@pytest.fixture
async def members(new_data_directory, tmp_path, monkeypatch):
    """The nodes a and b, with the shared pool team and the backup target vault."""
    isolate_restic(tmp_path, monkeypatch)
    vault = str(quick_repository(tmp_path / "vault"))
    async with nodes("ab", new_data_directory, tmp_path) as found:
        for member in found:
            member.parts.stop_work("run backup schedules")  # The tests decide when it runs.
        await found[0].parts.backups.targets.add(
            AddBackupTarget(name="Vault", location=vault, password=PASSWORD)
        )
        yield found


@pytest.fixture
def a(members):
    return members[0].parts


@pytest.fixture
def b(members):
    return members[1].parts
