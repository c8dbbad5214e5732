"""A file of 1 GiB on each file system comes back from an incremental backup. ``make test-release`` runs this."""

import pytest

from tests.integration.test_saved_files import BACKUP, backed_up, check_tree
from tests.vm.file_reader.written_disks import TREES

pytestmark = pytest.mark.timeout(5400)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with backed_up(tmp_path_factory.mktemp("saved"), large_mib=1024) as made:
        yield made


@pytest.mark.parametrize("volume", TREES)
def test_a_folder_with_a_file_of_1_gib_equals_what_the_guest_wrote(node, volume):
    check_tree(node, BACKUP, volume, large_mib=1024)
