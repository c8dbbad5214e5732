import pytest

from novacron.orchestration.projects import rules
from tests.orchestration.firmware import halting_firmware as halting_firmware
from tests.orchestration.networks.reserving import nodes


@pytest.fixture
async def members(new_data_directory, tmp_path, monkeypatch):
    """The nodes a and b, with the shared pool team."""
    monkeypatch.setattr(rules, "SETTLE_SECONDS", 0)  # The tests wait for what they have freed.
    async with nodes("ab", new_data_directory, tmp_path) as found:
        yield found


@pytest.fixture
def a(members):
    return members[0].parts


@pytest.fixture
def b(members):
    return members[1].parts
