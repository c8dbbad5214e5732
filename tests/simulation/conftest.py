"""Gives pytest a fixed order of sets of strings, without which a seed would not replay."""

from __future__ import annotations

import sys

from tests.simulation.isolation import fix_hash_seed


def pytest_configure(config):
    """Restart a pytest that runs these tests itself; ``tests/conftest.py`` sees to the workers."""
    has_workers = hasattr(config, "workerinput") or config.getoption("numprocesses", None)
    if sys.flags.hash_randomization and not has_workers:
        config.pluginmanager.getplugin("capturemanager").stop_global_capturing()
        fix_hash_seed()
