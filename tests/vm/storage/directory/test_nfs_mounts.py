"""Which mounts fail the writes of a QEMU that has lost its locks."""

import pytest

from novacron.system import mountinfo
from novacron.vm.storage.directory import nfs_mounts

SOUND = "rw,vers=4.2,rsize=262144,hard,proto=tcp,timeo=600,sec=sys,local_lock=none,addr=192.0.2.5"


@pytest.fixture
def mounted(tmp_path, monkeypatch):
    point = tmp_path / "my team"
    escaped = str(point).replace(" ", "\\040")
    for module, name in (
        (mountinfo, "MOUNTINFO"),
        (nfs_mounts, "MOUNTSTATS"),
        (nfs_mounts, "RECOVER_LOST_LOCKS"),
    ):
        monkeypatch.setattr(module, name, tmp_path / name)

    def mount(
        kind="nfs4",
        options=SOUND,
        recovers="N",
        lease=",lease_time=20,lease_expired=0",
        export="/srv/team",
    ):
        mountinfo.MOUNTINFO.write_text(
            "22 1 254:0 / / rw - ext4 /dev/vda rw\n"
            f"40 22 0:45 / {escaped} rw,relatime shared:7 - {kind} 192.0.2.5:{export} {options}\n"
        )
        nfs_mounts.MOUNTSTATS.write_text(
            "device 192.0.2.6:/other mounted on /other with fstype nfs4 statvers=1.1\n"
            "\tnfsv4:\tbm0=0xfdffbfff,sessions,lease_time=45,lease_expired=0\n"
            f"device 192.0.2.5:{export} mounted on {escaped} with fstype {kind} statvers=1.1\n"
            f"\tnfsv4:\tbm0=0xfdffbfff,sessions,pnfs=not configured{lease}\n"
        )
        nfs_mounts.RECOVER_LOST_LOCKS.write_text(f"{recovers}\n")
        return nfs_mounts.read_mount(point / "below")

    return mount


def test_a_hard_mount_of_nfs_4_is_a_fence_with_its_own_servers_lease(mounted):
    assert mounted()[1:] == ("", 20)
    assert mounted(lease="").lease_seconds == nfs_mounts.DEFAULT_LEASE_SECONDS
    assert not mounted(options=SOUND.replace("=none", "=flock")).problem


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"kind": "nfs"}, "NFS 3"),
        ({"kind": "fuse.glusterfs"}, "fuse.glusterfs"),
        ({"options": SOUND.replace("4.2", "4.0")}, "NFS 4.0"),
        ({"options": SOUND.replace("hard", "soft")}, "soft"),
        ({"options": SOUND.replace("hard", "softerr")}, "softerr"),
        ({"options": SOUND.replace("=none", "=all")}, "local_lock=all"),
        ({"options": SOUND.replace("=none", "=posix")}, "local_lock=posix"),
        ({"recovers": "Y"}, "recover_lost_locks"),
    ],
)
def test_any_other_mount_is_none_and_says_why(mounted, change, cause):
    assert cause in mounted(**change).problem


def test_only_what_bears_on_locks_calls_for_another_lock_test(mounted):
    assert mounted().source == mounted(options=SOUND.replace("262144", "4096")).source
    assert mounted().source != mounted(options=SOUND.replace("4.2", "4.1")).source


def test_the_source_is_spelled_as_in_stored_reports_so_that_their_lock_tests_still_count(mounted):
    source = mounted(export="/srv/my\\040team").source
    assert source == "192.0.2.5:/srv/my\\040team vers=4.2 local_lock=none"
