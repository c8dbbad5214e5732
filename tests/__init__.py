"""The tests share two CPUs with emulated guests, so every timeout against a hang is stretched.

The factor is set here because the product reads it once, at its first import. Nodes in other
processes inherit it.
"""

import os

os.environ.setdefault("NOVACRON_TIMEOUT_FACTOR", "4")
