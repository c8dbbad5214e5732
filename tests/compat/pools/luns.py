"""The LUNs of the stored nodes, and their hosts' LVM services.

These stay outside :mod:`tests.compat.enclosure`. Loop devices belong to the whole machine and are
found by their files' paths, which would be the same in every enclosure.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from novacron.units import GIB
from tests.compat.enclosure import ROOT, run_enclosed
from tests.compat.stored_data import expectations, unpack
from tests.compat.stored_nodes import StoredNode
from tests.orchestration.storage.lvm.nodes import SETUP
from tests.vm.storage.lvm.service.hosts import San, open_san
from tests.vm.storage.lvm.service.scsi_array import target_of

HOSTS = {"san": ("node-a", "node-b"), "fast": ("node-c",)}
"""By pool: the nodes whose hosts see its LUN."""

LUNS = "luns"
"""The archive's directory. For each pool it has the LUN's image, the array's reservations, and the
volumes' data by its offset on the LUN, which the stand-in for device-mapper keeps apart."""

_LUN_BYTES = 4 * GIB
_RESERVATIONS = "reservations.json"


def service_socket(node: StoredNode) -> Path:
    return ROOT / f"{node.name}-lvm" / "socket"


def device(node: StoredNode) -> str:
    return str((ROOT / f"{node.name}-lun").readlink())


@contextmanager
def connected_luns(directory: Path) -> Iterator[dict[str, San]]:
    """The LUNs that are saved in *directory*, or else empty ones, for the nodes in it."""
    with ExitStack() as stack:
        parent = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sans = {pool: stack.enter_context(open_san(parent, _LUN_BYTES)) for pool in HOSTS}
        for pool, san in sans.items():
            if (saved := directory / LUNS / pool).exists():
                _load(saved, san)
            for name in HOSTS[pool]:
                host = san.add_host(**SETUP)
                (directory / f"{name}-lvm").symlink_to(host.directory)
                (directory / f"{name}-lun").symlink_to(host.device)
        yield sans


def save_luns(sans: dict[str, San], directory: Path) -> None:
    for pool, san in sans.items():
        for host in san.hosts:
            host.kill()
        saved = directory / LUNS / pool
        (saved / "extents").mkdir(parents=True)
        _copy(san.file, saved / "lun")
        for file in san.extents.iterdir():
            _copy(file, saved / "extents" / file.suffix.removeprefix("."))
        if (san.directory / _RESERVATIONS).exists():
            _copy(san.directory / _RESERVATIONS, saved / _RESERVATIONS)


def run_on_luns(archive: Path, program: str) -> Any:
    """As ``run_on``, for an archive with LUNs."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        unpack(archive, directory)
        with connected_luns(directory):
            return json.loads(run_enclosed(directory, program, str(expectations(archive))))


def _load(saved: Path, san: San) -> None:
    _copy(saved / "lun", san.file)
    for file in (saved / "extents").iterdir():
        _copy(file, san.extents / f"{san.file.stat().st_ino}.{file.name}")
    if (saved / _RESERVATIONS).exists():
        _copy(saved / _RESERVATIONS, san.directory / _RESERVATIONS)
        # The hosts have booted, so the array's keys are those of ended sessions.
        with target_of(san.directory) as target:
            for path in {nexus.partition("#")[0] for nexus in target.keys}:
                target.log_in_again(path)


def _copy(source: Path, target: Path) -> None:
    subprocess.run(["cp", "--sparse=always", source, target], check=True)
