import pytest

from tests.vm.backups.repositories import isolate_restic, quick_repository
from tests.vm.backups.vaults import opened


@pytest.fixture
def vault(tmp_path, monkeypatch):
    isolate_restic(tmp_path, monkeypatch)
    quick_repository(tmp_path / "vault")
    return opened(tmp_path)
