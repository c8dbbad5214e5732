"""Each protocol is written once. These tests look for what a second copy could not do without."""

from __future__ import annotations

import re
from functools import cache

import pytest

from tests.architecture.tree import ROOT, python_files

MARKS = {
    "mountinfo": (r"/mountinfo\b|\[0-7\]\{3\}|\\\\040", "novacron/system/mountinfo.py"),
    "SFTP": (r"""["'][>!](?:IBI|LBL)["']|SSH_FXP|_OPENDIR\b|_READDIR\b""", "novacron/vm/sftp.py"),
    "NBD": (r"(?i)NBDMAGIC|IHAVEOPT|0x25609513|0x67446698|0x668E33EF", "novacron/vm/nbd_wire.py"),
    "NBD client": (r"\bREQUEST\.pack\(", "novacron/vm/storage/nbd.py"),
    "NBD server": (r"\bwire\.REQUEST\.unpack\(", "novacron/vm/nbd_server.py"),
    "the proxy for etcd": (
        r'= "CONNECT"|b"CONNECT |b"Proxy-Authorization',
        "novacron/cluster/state/voters/proxy.py",
    ),
}
"""By protocol: a pattern that its code contains, and the one module that may contain it."""


@cache
def sources() -> dict[str, str]:
    return {str(path): (ROOT / path).read_text() for path in python_files("novacron")}


@pytest.mark.parametrize("protocol", MARKS)
def test_one_module_speaks_each_protocol(protocol: str) -> None:
    pattern, home = MARKS[protocol]
    assert [path for path, text in sources().items() if re.search(pattern, text)] == [home]
