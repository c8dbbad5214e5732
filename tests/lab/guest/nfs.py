"""The kernel's NFS server and separate clients of it, set up as docs/guide/shared-storage.md says."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.lab.netns import Lab, Namespace
from tests.host.manual import CHECKOUT
from tests.lab.guest.commands import run
from tests.trials.mounted_pools import disk, mounted

ADDRESS = "192.0.2.5"
GUIDE = (CHECKOUT / "docs/guide/shared-storage.md").read_text()
[(EXPORT, EXPORT_OPTIONS)] = re.findall(r"echo '(/\S+) [\d.]+(\(\S+\)) ", GUIDE)
[(SOURCE, TYPE, MOUNT_OPTIONS)] = re.findall(rf"echo '({ADDRESS}:\S+) \S+ (\S+) (\S+) 0 0'", GUIDE)
[NO_DELEGATIONS] = re.findall(r"echo '(fs\.leases-enable=0)'", GUIDE)
CONTROL = Path("/proc/fs/nfsd")


def load_modules() -> None:
    """The kernel would load most on demand, but from the boot's root, which has no cache."""
    run(
        "modprobe", "-a", "tun", "veth", "bridge", "nfsd", "nfsv4", "loop", "ext4", "crc32c_generic"
    )


class Server:
    """Runs in a *namespace* whose eth0 reaches *clients*. :attr:`directory` is what it exports."""

    def __init__(
        self, lab: Lab, namespace: Namespace, root: Path, clients: Sequence[str], lease_seconds: int
    ) -> None:
        namespace.configure(f"address add {ADDRESS}/24 dev eth0")
        # The guest's own root is an overlay, which NFS 4 cannot show as the top of its exports.
        top = lab.enter(mounted("tmpfs", root / "server", "-t", "tmpfs", "-o", "mode=755"))
        self.directory = lab.enter(disk(top / EXPORT.lstrip("/"), "ext4", 512))
        allowed = " ".join(client + EXPORT_OPTIONS for client in clients)
        Path("/etc/exports").write_text(
            f"{top} 192.0.2.0/24(ro,fsid=0,no_subtree_check)\n{self.directory} {allowed}\n"
        )
        with namespace.entered():
            lab.enter(mounted("nfsd", CONTROL, "-t", "nfsd"))
            run("exportfs", "-ra")
            only_nfs4 = "--no-nfs-version", "3"
            mountd = subprocess.Popen(["rpc.mountd", "--foreground", *only_nfs4])
            times = "--lease-time", str(lease_seconds), "--grace-time", "10"
            run("rpc.nfsd", *only_nfs4, *times, "4")
        cleanup = lab.enter(contextlib.ExitStack())
        cleanup.callback(mountd.wait)
        cleanup.callback(mountd.kill)
        cleanup.callback((CONTROL / "threads").write_text, "0\n")
        cleanup.callback(self.allow_delegations, allowed=True)

    def allow_delegations(self, *, allowed: bool) -> None:
        """It applies to files that are opened from now on."""
        run("sysctl", "fs.leases-enable=1" if allowed else NO_DELEGATIONS)

    def _client(self, name: str) -> Path:
        clients = (CONTROL / "clients").iterdir()
        [found] = [one for one in clients if f' {name}"' in (one / "info").read_text()]
        return found

    def held_by(self, name: str, file: Path | str) -> set[str]:
        """What the host *name* has of a *file*: some of "open", "lock" and "deleg"."""
        inode = (self.directory / file).stat().st_ino
        states = (self._client(name) / "states").read_text()
        return set(re.findall(rf'type: (\w+),.* superblock: "\w+:\w+:{inode}"', states))

    def end_lease(self, name: str) -> None:
        (self._client(name) / "ctl").write_text("expire\n")


@contextlib.contextmanager
def client(namespace: Namespace, name: str, target: Path) -> Iterator[Path]:
    """Mount the export as the host *name*, which shares no cache and no lock with another."""
    target.mkdir(parents=True)
    # A client belongs to its network namespace, and the server knows it by its host name.
    named = "unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name
    with namespace.entered():
        run(*named, "mount", "-t", TYPE, "-o", MOUNT_OPTIONS, SOURCE, str(target))
    assert target.is_mount(), "with nofail, mount keeps some failures to itself"
    try:
        yield target
    finally:
        namespace.configure("link set eth0 up")  # A hard mount would wait forever.
        run("umount", "--lazy", "--no-canonicalize", "--internal-only", str(target))
