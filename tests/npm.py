"""The tests' JavaScript tools, with the packages that their lock files name, in `.lab/npm`.

`make` installs them all before any test runs, because a test in a network namespace reaches no registry.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
from pathlib import Path

TESTS = Path(__file__).resolve().parent
CACHE = TESTS.parent / ".lab/npm"
GRPC_CLIENT = TESTS / "api/grpc/js"
IDENTITY_PROVIDER = TESTS / "oidc"
PAGE_TOOLS = TESTS / "integration/page_tools"
QR_READER = TESTS / "integration/jsqr"

_INSTALL = "npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund"


def installed(tool: Path) -> Path:
    """Return a copy of the files of *tool*, beside its ``node_modules``. All workers share it."""
    files = sorted(path for path in tool.iterdir() if path.is_file())
    digest = hashlib.sha256(b"".join(map(Path.read_bytes, files))).hexdigest()
    copy = CACHE / f"{tool.name}-{digest[:12]}"
    copy.mkdir(parents=True, exist_ok=True)
    with (copy / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (stamp := copy / "installed").exists():
            for file in files:
                shutil.copy(file, copy)
            subprocess.run(_INSTALL, cwd=copy, check=True)
            stamp.touch()
    return copy


if __name__ == "__main__":
    for one in GRPC_CLIENT, IDENTITY_PROVIDER, PAGE_TOOLS, QR_READER:
        installed(one)
