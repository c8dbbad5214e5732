"""``python -m tests.trials.skewed_node SECONDS …``: a node whose time of day is wrong by so much.

libfaketime breaks Python's ``time.sleep``. A time namespace shifts when processes seem to have begun, so that a node
would kill the qemu-img of others on this machine as orphans.
"""

import runpy
import sys
import time

if __name__ == "__main__":
    ahead, true_ns = int(sys.argv.pop(1)), time.time_ns
    time.time_ns = lambda: true_ns() + ahead * 10**9
    time.time = lambda: time.time_ns() / 1e9
    runpy.run_module("novacron.boot", run_name="__main__")
