from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.system import rights
from tests.cli.admin.host import NODE, Host


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    """An installed host whose node runs."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to run commands as several users")
    if not rights.can_access(rights.User(NODE, NODE, ()), __file__, os.R_OK):
        pytest.skip("other users cannot read this checkout")
    # Not tmp_path, which is closed to other users.
    with tempfile.TemporaryDirectory() as top:
        installed = Host(Path(top))
        try:
            installed.start()
            yield installed
        finally:
            installed.close()
