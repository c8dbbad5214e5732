"""The one place where a node reads its clocks, and the lint rule that keeps it the only one."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from novacron.pacing import clock
from novacron.tasks.record import Task
from novacron.vm.spec import Vm

ROOT = Path(__file__).parents[2]
FIXED = SimpleNamespace(
    wall=lambda: 1.0, wall_ns=lambda: 2, monotonic=lambda: 3.0, boot=lambda: 4.0
)


@pytest.mark.parametrize(
    ("read", "kernel"),
    [
        (clock.wall, time.time),
        (clock.wall_ns, time.time_ns),
        (clock.monotonic, time.monotonic),
        (clock.boot, lambda: time.clock_gettime(time.CLOCK_BOOTTIME)),
    ],
)
def test_each_reading_is_the_kernels_again_after_a_replacement(read, kernel):
    with pytest.raises(KeyError), clock.replaced(FIXED):
        raise KeyError
    assert kernel() <= read() <= kernel()


def test_a_replacement_reaches_what_was_bound_at_import():
    with clock.replaced(FIXED):
        assert (clock.wall(), clock.wall_ns(), clock.monotonic(), clock.boot()) == (1, 2, 3, 4)
        for record in (Task, Vm):
            assert record.model_fields["created_at"].default_factory() == 1


@pytest.mark.parametrize(
    "source",
    [
        "import time\ntime.time()",
        "from time import monotonic",
        "import time\ntime.clock_gettime(time.CLOCK_BOOTTIME)",
        "from datetime import datetime\ndatetime.now()",
    ],
)
def test_lint_refuses_another_reading_in_a_node(source):
    ruff = [sys.executable, "-m", "ruff", "check", "--stdin-filename", "novacron/tasks/new.py"]
    done = subprocess.run(ruff, input=source, text=True, capture_output=True, cwd=ROOT, timeout=60)
    assert "TID251" in done.stdout
