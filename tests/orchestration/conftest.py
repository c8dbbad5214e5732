import pytest

from tests.orchestration.firmware import halting_rom as halting_rom
from tests.orchestration.firmware import real_firmware as real_firmware
from tests.orchestration.qemu_host import Host
from tests.orchestration.twins import Switchboard
from tests.remembered_host import remembered_host as remembered_host


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    yield host
    host.end()


@pytest.fixture
def hosts(new_data_directory):
    """Two that know each other, as a and b."""
    board = Switchboard()
    found = []
    for name in "ab":
        host = Host(new_data_directory().root)
        host.peers = board.node(name)
        found.append(host)
    yield found
    for host in found:
        host.end()
