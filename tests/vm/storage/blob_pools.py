import pytest

from novacron.vm.storage.registry import DRIVERS


@pytest.fixture
def blobs(monkeypatch, tmp_path):
    """Register the third driver, and return what ``vm.pools`` needs for a pool of it."""
    monkeypatch.setitem(DRIVERS, "blobs", "tests.vm.storage.blob_driver.BlobDriver")
    (tmp_path / "store").mkdir()
    return f"blobs:{tmp_path / 'store'}"
