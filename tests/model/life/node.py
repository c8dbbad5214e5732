"""``python -m tests.model.life.node PLANTS …``: a host's node, which polls often so that steps are short.

The other arguments are those of tests/model/cluster/node.py. Leases keep their length.
"""

from __future__ import annotations

import runpy
import sys
from importlib import import_module

from novacron.pacing.retry import RetryPolicy
from tests.model.life.plants import NODE_PLANTS
from tests.model.plants import _replace

PAUSES = {
    "sites.pairing.channel.REDIAL": RetryPolicy(delay=0.25, max_delay=0.5),
    "sites.pairing.routes.WAIT_SECONDS": 0.5,
    "nodes.renames.POLL_INTERVAL_SECONDS": 0.5,
    "backups.runner.POLL_INTERVAL_SECONDS": 1.0,
    "backups.schedule_follower.RESYNC_SECONDS": 2.0,
    "sites.protection.confirmations.INTERVAL_SECONDS": 2.0,
    "sites.protection.metrics.INTERVAL_SECONDS": 1.0,
    "sites.protection.sender.RETRY_SECONDS": 0.2,
    "sites.protection.sender.MAX_RETRY_SECONDS": 2.0,
    "sites.recovery.hearing.ASK_INTERVAL_SECONDS": 2.0,
    # A site that is connected gets a second, long wait.
    "sites.recovery.hearing.PROBE_SECONDS": 0.5,
}


if __name__ == "__main__":
    for path, pause in PAUSES.items():
        module, _, name = path.rpartition(".")
        _replace(import_module(f"novacron.orchestration.{module}"), name, pause)
    for plant in sys.argv.pop(1).split():
        NODE_PLANTS[plant]()
    runpy.run_module("tests.model.cluster.node", run_name="__main__")
