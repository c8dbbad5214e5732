"""Removes all guest networks from a host: ``python -m novacron.vm.networks.teardown DIRECTORY``.

DIRECTORY is that of the network service's socket, and the service must be stopped. The Debian package
runs this when it is removed.
"""

from __future__ import annotations

import sys
from pathlib import Path

from novacron.system import exits
from novacron.vm.errors import VmError
from novacron.vm.networks.kernel.reconciler import Reconciler


def main(directory: Path) -> int:
    reconciler = Reconciler(directory, directory)
    try:
        reconciler.lock.check_available()
        reconciler.remove_all()
    except (VmError, OSError) as exc:
        sys.stderr.write(f"{exc}\n")
        return exits.FAILED
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])) if len(sys.argv) == 2 else __doc__)
