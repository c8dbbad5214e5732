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
from tests.waiting import wait_until

ADDRESS = "192.0.2.5"
GUIDE = (CHECKOUT / "docs/guide/shared-storage.md").read_text()
[(EXPORT, EXPORT_OPTIONS)] = re.findall(r"echo '(/\S+) [\d.]+(\(\S+\)) ", GUIDE)
[(SOURCE, TYPE, MOUNT_OPTIONS)] = re.findall(rf"echo '({ADDRESS}:\S+) \S+ (\S+) (\S+) 0 0'", GUIDE)
[NO_DELEGATIONS] = re.findall(r"echo '(fs\.leases-enable=0)'", GUIDE)
CONTROL = Path("/proc/fs/nfsd")


def load_modules() -> None:
    """The kernel would load most on demand, but from the boot's root, which has no cache."""
    network = "tun", "veth", "bridge"
    run("modprobe", "-a", *network, "nfsd", "nfsv3", "nfsv4", "loop", "ext4", "crc32c_generic")


@contextlib.contextmanager
def _daemon(*command: str) -> Iterator[None]:
    """Run *command* for the length of the block, which begins once it waits for requests."""
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            waits_in = Path(f"/proc/{process.pid}/wchan")
            wait_until(lambda: re.search("poll|select", waits_in.read_text()), command, every=0.1)
            yield
        finally:
            process.kill()


class Server:
    """Runs in a *namespace* whose eth0 reaches *clients*. :attr:`directory` is what it exports."""

    def __init__(
        self,
        lab: Lab,
        namespace: Namespace,
        root: Path,
        clients: Sequence[str],
        lease_seconds: int,
        *,
        nfs3: bool = False,
    ) -> None:
        self._namespace = namespace
        self._lease_seconds = lease_seconds
        self._versions = () if nfs3 else ("--no-nfs-version", "3")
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
            pipes = lab.enter(mounted("sunrpc", root / "pipes", "-t", "rpc_pipefs"))
            run("exportfs", "-ra")
            if nfs3:
                lab.enter(_daemon("rpcbind", "-f"))
            lab.enter(_daemon("rpc.mountd", "--foreground", *self._versions))
        # It records which clients may reclaim their locks after a restart.
        self._recorder = "nfsdcld", "-F", "-p", str(pipes), "-s", str(root / "client-records")
        self._running = contextlib.ExitStack()
        self.start()
        cleanup = lab.enter(contextlib.ExitStack())
        cleanup.callback(self.stop)
        cleanup.callback(self.allow_delegations, allowed=True)

    def start(self, grace_seconds: int = 10) -> None:
        """The grace period ends early once every client on record has reclaimed its locks."""
        times = "--lease-time", str(self._lease_seconds), "--grace-time", str(grace_seconds)
        with self._namespace.entered():
            self._running.enter_context(_daemon(*self._recorder))
            run("rpc.nfsd", *self._versions, *times, "4")

    def stop(self) -> None:
        """The server forgets all opens and locks, as in a reboot."""
        with self._running, self._namespace.entered():
            (CONTROL / "threads").write_text("0\n")

    def allow_delegations(self, *, allowed: bool) -> None:
        """It applies to files that are opened from now on."""
        run("sysctl", "fs.leases-enable=1" if allowed else NO_DELEGATIONS)

    def _client(self, name: str) -> Path:
        named = re.compile(rf' {name}["/]')  # NFS 4.0 appends the server's address.
        clients = (CONTROL / "clients").iterdir()
        [found] = [one for one in clients if named.search((one / "info").read_text())]
        return found

    def is_lease_over(self, name: str) -> bool:
        """Such a *courtesy client* keeps its locks until another client asks for one of them."""
        return "status: courtesy" in (self._client(name) / "info").read_text()

    def has_lease(self, name: str) -> bool:
        try:
            return not self.is_lease_over(name)
        except (ValueError, FileNotFoundError):  # The server has forgotten the client.
            return False

    def held_by(self, name: str, file: Path | str) -> set[str]:
        """What the host *name* has of a *file*: some of "open", "lock" and "deleg"."""
        inode = (self.directory / file).stat().st_ino
        states = (self._client(name) / "states").read_text()
        return set(re.findall(rf'type: (\w+),.* superblock: "\w+:\w+:{inode}"', states))

    def end_lease(self, name: str) -> None:
        (self._client(name) / "ctl").write_text("expire\n")


@contextlib.contextmanager
def client(
    namespace: Namespace, name: str, target: Path, *options: str, nfs3_of: Server | None = None
) -> Iterator[Path]:
    """Mount the export as the host *name*, which shares no cache and no lock with another.

    *options* follow the guide's. With *nfs3_of*, the mount is NFS 3, and its locks are local.
    """
    type, source = TYPE, SOURCE
    if nfs3_of is not None:
        type, source = "nfs", f"{ADDRESS}:{nfs3_of.directory}"
        options = "vers=3", "nolock", *options
    target.mkdir(parents=True)
    # A client belongs to its network namespace, and the server knows it by its host name.
    named = "unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name
    with namespace.entered():
        run(
            *named,
            "mount",
            "-t",
            type,
            "-o",
            ",".join((MOUNT_OPTIONS, *options)),
            source,
            str(target),
        )
    assert target.is_mount(), "with nofail, mount keeps some failures to itself"
    try:
        yield target
    finally:
        namespace.configure("link set eth0 up")  # A hard mount would wait forever.
        run("umount", "--lazy", "--no-canonicalize", "--internal-only", str(target))
