"""``python -m novacron`` is ``novacron``."""

import sys

from novacron.cli import main

if __name__ == "__main__":
    sys.exit(main())
