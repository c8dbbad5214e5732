import pytest

from novacron.data_directory import DataDirectory
from tests.orchestration.imports.sources.fake_source import FakeSource
from tests.vm.launching import end_processes
from tests.vm.sources.libvirt_lab import LibvirtHost


@pytest.fixture(scope="module")
def shared_libvirt(tmp_path_factory):
    with LibvirtHost(tmp_path_factory.mktemp("libvirt")) as host:
        yield host


@pytest.fixture
def old(shared_libvirt):
    """The source, without VMs."""
    yield shared_libvirt
    shared_libvirt.clear()


@pytest.fixture
def fake(monkeypatch):
    """The source of the tests that concern no real driver."""
    return FakeSource(monkeypatch)


@pytest.fixture
def root(tmp_path):
    """The data directory of a node, whose VMs end with the test."""
    yield tmp_path / "node"
    end_processes(DataDirectory(tmp_path / "node"))
