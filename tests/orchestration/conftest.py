import pytest

from tests.orchestration.qemu_host import Host
from tests.orchestration.twins import Switchboard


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
