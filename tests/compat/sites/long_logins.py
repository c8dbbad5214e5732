"""``python -m novacron.boot``, but logins last a century.

No setting lets a login last more than a year, which the archive has to outlive.
"""

from __future__ import annotations

import runpy
from unittest.mock import patch

from novacron.api.logins.ledger import Ledger

CENTURY_SECONDS = 36500 * 86400.0

if __name__ == "__main__":
    initialize = Ledger.__init__
    with patch.object(
        Ledger,
        "__init__",
        lambda self, accounts, _: initialize(self, accounts, lambda: CENTURY_SECONDS),
    ):
        runpy.run_module("novacron.boot", run_name="__main__", alter_sys=True)
