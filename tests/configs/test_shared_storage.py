"""What a pool on NFS needs of each host, as systemd's own programs read it."""

import os
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def ids_after_install(root, users="", groups=""):
    """Return the user and group id of each user, on a host that had *users* and *groups*."""
    (root / "etc").mkdir()
    (root / "etc/passwd").write_text(users)
    (root / "etc/group").write_text(groups)
    configuration = ROOT / "configs/debian/novacron.sysusers"
    subprocess.run(["systemd-sysusers", f"--root={root}", configuration], check=True)
    rows = [line.split(":") for line in (root / "etc/passwd").read_text().splitlines()]
    return {row[0]: (int(row[2]), int(row[3])) for row in rows}


@pytest.mark.parametrize("groups", ["", "kvm:x:999:\nrender:x:998:\n"])
def test_a_new_host_gets_the_same_ids_whatever_else_it_has(tmp_path, groups):
    ids = ids_after_install(tmp_path, groups=groups)
    assert ids == {"novacron": (940, 940), "novacron-vm": (941, 941)}


def test_an_id_in_use_is_not_shared(tmp_path):
    ids = ids_after_install(tmp_path, "mail:x:940:940::/:/bin/false\n", "mail:x:940:\n")
    assert 940 not in ids["novacron"]
    assert ids["novacron-vm"] == (941, 941)


def test_an_upgrade_keeps_the_ids(tmp_path):
    users = "novacron:x:998:998::/:/bin/false\nnovacron-vm:x:997:997::/:/bin/false\n"
    ids = ids_after_install(tmp_path, users, "novacron:x:998:\nnovacron-vm:x:997:\n")
    assert ids == {"novacron": (998, 998), "novacron-vm": (997, 997)}


def test_the_guides_mount_lasts_until_the_guests_have_shut_down(tmp_path):
    guide = (ROOT / "docs/guide/shared-storage.md").read_text()
    [line] = re.findall(r"echo '(\S+ /mnt/team nfs4 .*)'", guide)
    (tmp_path / "fstab").write_text(f"{line}\n")
    subprocess.run(
        ["/lib/systemd/system-generators/systemd-fstab-generator", tmp_path, tmp_path, tmp_path],
        env=os.environ | {"SYSTEMD_FSTAB": str(tmp_path / "fstab")},
        check=True,
    )
    # Units stop in reverse order, and nofail takes a mount out of the order of remote-fs.target.
    [unit] = re.findall("(?m)^Before=(.*)", (tmp_path / "mnt-team.mount").read_text())
    assert "node stop-guests" in (ROOT / "configs/systemd" / unit).read_text()
