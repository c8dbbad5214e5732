"""Runs `novacron site` against a node in the test's process."""

import pytest
import trio

from novacron.cli import main as run_command
from tests.orchestration.firmware import halting_firmware as halting_firmware


@pytest.fixture
def command(capsys):
    async def run(node, line, status=0):
        token = node.security.tokens.admin_path
        where = ["--address", node.real.addresses["rest"], "--token-file", str(token)]
        capsys.readouterr()
        found = await trio.to_thread.run_sync(run_command, ["site", *line.split(), *where])
        printed = capsys.readouterr()
        assert found == status, printed
        return printed.out if "--json" in line else "".join(printed)

    return run
