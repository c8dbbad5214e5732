"""A symbolic link to a disk that is not mounted is named as that, and stays as it is."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from novacron.config.files import read_bytes
from novacron.data_directory import DataDirectory
from novacron.errors import NovaCronError
from novacron.security.keys.references import read_secret_file
from novacron.security.pki import outside_material
from novacron.security.storage import make_directories

USES: dict[str, Callable[[Path], object]] = {
    "node.yaml": read_bytes,
    "password": lambda link: read_secret_file(link, key="cache.redis.password"),
    "node.pem": lambda link: outside_material._read_certificate_file(link, "security.certificate"),
    "secrets": lambda link: make_directories(DataDirectory(link.parent)),
    "pki": lambda link: make_directories(DataDirectory(link.parent)),
}


@pytest.mark.parametrize("name", USES)
def test_the_error_names_the_link_and_its_target(tmp_path: Path, name: str) -> None:
    link, target = tmp_path / name, tmp_path / "disk" / name
    link.symlink_to(target)
    with pytest.raises(NovaCronError) as caught:
        USES[name](link)
    assert f"{link} " in caught.value.why
    assert f"link to {target}" in caught.value.why
    assert link.readlink() == target
    assert not target.parent.exists()
