"""The file reader returns a file of 1 GiB from each file system. ``make test-guest`` runs this."""

from __future__ import annotations

import shutil

import pytest

from tests.vm.file_reader.plain_qemu import running_reader
from tests.vm.file_reader.written_disks import TREES, expected_tree, tree_of, written_disks

pytestmark = pytest.mark.timeout(5400)


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    disks = written_disks(large_mib=1024)
    with running_reader(disks, tmp_path_factory.mktemp("reader")) as running:
        yield running.client
    shutil.rmtree(disks["mbr"].parent)  # 7 GiB


@pytest.mark.parametrize("volume", TREES)
async def test_a_folder_with_a_file_of_1_gib_equals_what_the_guest_wrote(client, volume):
    async with client.download(volume, (b"tree",)) as download:
        assert await tree_of(download) == expected_tree(volume, large_mib=1024)
