"""Fetch Debian's memtest86+ into ``.guest/memtest``. It boots like a Linux kernel."""

from __future__ import annotations

import tempfile
from pathlib import Path

from guest.build import BUILD_DIR, run

APPEND = "console=ttyS0,115200 nopause nobench nosm nobigstatus keyboard=legacy"


def fetch_memtest() -> Path:
    """Return the path of memtest86+, downloading it if needed."""
    path = BUILD_DIR / "memtest"
    if not path.exists():
        BUILD_DIR.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=BUILD_DIR) as name:
            run("apt-get", "-q", "download", "memtest86+", cwd=Path(name))
            run("dpkg-deb", "-x", str(next(Path(name).glob("*.deb"))), name)
            Path(name, "boot/memtest86+x64.bin").rename(path)
    return path
