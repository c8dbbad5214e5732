"""Runs the ``novacron`` command for ``python -m novacron``."""

import sys

from novacron.cli import main

if __name__ == "__main__":
    sys.exit(main())
