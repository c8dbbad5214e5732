"""Debian's NFS server under its own units, set up as docs/guide/shared-storage.md says."""

from __future__ import annotations

import re
from collections.abc import Iterable

from tests.lab.cluster.kernels import FABRICS, Kernel
from tests.lab.guest.nfs import EXPORT_OPTIONS, NO_DELEGATIONS

SHARE = FABRICS[0]
"""The network on which the hosts reach the server."""
EXPORTS = "/srv"
DISK = "/run/disk"
"""Where each host has mounted its own disk."""
SHORT_LEASE_SECONDS = 15
LONG_LEASE_SECONDS = 90
"""Debian's default."""


class Server:
    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self.address = kernel.address(SHARE)
        self.lease_seconds = 0

    def start(self, pools: Iterable[str], clients: Iterable[Kernel], lease_seconds: int) -> None:
        addresses = [client.address(SHARE) for client in clients]
        # The kernel's root is an overlay, which NFS 4 cannot show as the top of its exports.
        top = " ".join(f"{one}(ro,fsid=0,no_subtree_check)" for one in addresses)
        allowed = " ".join(one + EXPORT_OPTIONS for one in addresses)
        self._kernel.shell(f"""
            mount -t tmpfs -o mode=755 tmpfs {EXPORTS}
            echo '{EXPORTS} {top}' >/etc/exports
            for pool in {" ".join(pools)}; do
              install -d -o novacron -g novacron -m 755 {DISK}/$pool
              mount -m --bind {DISK}/$pool {EXPORTS}/$pool
              echo "{EXPORTS}/$pool {allowed}" >>/etc/exports
            done
            sysctl {NO_DELEGATIONS}
        """)
        self.restart(lease_seconds)

    def restart(self, lease_seconds: int) -> None:
        """The server forgets all locks, and its clients have a grace period to reclaim them."""
        self._kernel.shell(f"""
            printf '[nfsd]\\nlease-time={lease_seconds}\\ngrace-time={SHORT_LEASE_SECONDS}\\n' \
              >/etc/nfs.conf
            systemctl restart nfs-server
            grep -qx {lease_seconds} /proc/fs/nfsd/nfsv4leasetime
        """)
        self.lease_seconds = lease_seconds

    def is_in_grace(self) -> bool:
        return self._kernel.shell("cat /proc/fs/nfsd/v4_end_grace") == "N\n"

    def lock_holders(self, inode: int) -> set[str]:
        """The names of the hosts that have an NFS 4 lock on a file."""
        text = self._kernel.shell(
            "for one in /proc/fs/nfsd/clients/*; do cat $one/info $one/states || true; done"
        )
        lock = rf'type: lock,.* superblock: "\w+:\w+:{inode}"'
        clients = [one for one in text.split("clientid:") if re.search(lock, one)]
        return {name for one in clients for name in re.findall(r'(?m)^name: ".* (\S+)"', one)}
