"""All pools of a simulated cluster, and their faults."""

from __future__ import annotations

import contextlib
import itertools
import os
from functools import partial
from unittest import mock

from novacron.dwcp import disk_data
from novacron.system.mountinfo import Mount as MountLine
from novacron.vm.backups.restic import Restic
from novacron.vm.storage import mounts, nbd, qcow2, qemu_img, registry
from novacron.vm.storage import pools as product_pools
from novacron.vm.storage.directory import nfs_mounts
from novacron.vm.storage.pool import LOCAL
from tests.simulation.disks import file_calls, tools
from tests.simulation.disks.backup_target import BackupTarget
from tests.simulation.disks.block_layer import BlockLayer
from tests.simulation.disks.fenced_pool import FencedDriver
from tests.simulation.disks.ledger import Ledger
from tests.simulation.disks.mounts import Mount, Server

LEASE_SECONDS = 20
_FILE_SYSTEMS = {"locks": ("nfs4", "vers=4.2"), "plain": ("nfs", "vers=3"), "fenced": ("ceph", "")}


class Storage:
    """*pools* has the kind of each shared pool; see :class:`Server`. Each host also has ``local``.

    *current_host* returns the name of the caller's host, or None.
    *spawn* takes a host's name, a title and an async function, and runs that as a process there.
    """

    def __init__(self, root, random, current_host, spawn, pools, lease_seconds=LEASE_SECONDS):
        self._root, self._random, self._lease_seconds = root, random, lease_seconds
        self.current_host, self.spawn = current_host, spawn
        self.ledger = Ledger()
        self.numbers = itertools.count(1)
        self.backup_target = BackupTarget(self)
        self.tools = []
        self.writers = {}
        """The index of the pools that fence."""
        self.servers = {}
        self._mounts = {}
        self._has_faults = False
        for name, kind in pools.items():
            self.add_pool(name, kind)

    def add_pool(self, name, kind):
        """Call this before the first node starts."""
        (path := self._root / name).mkdir(parents=True, exist_ok=True)
        server = self.servers[name] = Server(name, path, kind, self._lease_seconds)
        for host, own in self._mounts.items():
            own[name] = Mount(server, host)

    def add_host(self, host, data_directory):
        local = Server(LOCAL, data_directory / "vm" / "pool", "local")
        rest = Server("", data_directory, "local")
        servers = (local, rest, *self.servers.values())
        self._mounts[host] = {server.name: Mount(server, host) for server in servers}

    def vm_settings(self):
        paths = {
            name: f"{'fenced:' * (server.kind == 'fenced')}{server.path}"
            for name, server in self.servers.items()
        }
        return {"pools": paths, "shared_pools": tuple(paths)}

    def duration(self):
        """Return the seconds that a step of a copy takes. Most are short."""
        return 0.01 + self._random.random() ** 4 * 2

    def mount_of(self, host, path):
        own, path = self._mounts[host], f"{path}/"
        found = (
            one for name, one in own.items() if name and path.startswith(f"{one.server.path}/")
        )
        return next(found, own[""])

    async def open_qemu(self, host, argv, run_directory):
        """Open the disks of QEMU's command line. Raises BlockError."""
        layer = BlockLayer(self, host, argv, run_directory)
        await layer.open_disks()
        return layer

    def hang(self, pool=None, host=None):
        """Cut *host* off from a pool, by default all shared ones. Without a host, the server hangs."""
        self._set_hung(pool, host, True)

    def heal(self, pool=None, host=None):
        """End hangs, by default all of them. The writes that were queued arrive now."""
        for name in [pool] if pool else [*self.servers, LOCAL]:
            for one in [host] if host else [*self._mounts]:
                self._set_hung(name, one, False)
            if host is None and name != LOCAL:
                self._set_hung(name, None, False)

    def _set_hung(self, pool, host, is_hung):
        for name in [pool] if pool else self.servers:
            if host is None:
                self.servers[name].set_down(is_hung)
            else:
                self._mounts[host][name].set_silent("cut", is_hung)
        self._note_faults()

    def fill(self, pool, host=None):
        """Make a pool full. Only ``local`` needs a *host*."""
        (self._mounts[host][pool].server if host else self.servers[pool]).is_full = True
        self._note_faults()

    def empty(self, pool=None, host=None):
        """Give pools their space back, by default all of them."""
        for own in [self._mounts[host]] if host else self._mounts.values():
            for mount in [own[pool]] if pool else own.values():
                mount.server.is_full = False
        self._note_faults()

    def power_off(self, host):
        """Its queued writes vanish. Its locks stay until its lease ends, or until it is back."""
        self._set_silent(host, "off", True)
        self.kill_tools(host)

    def power_on(self, host):
        self._set_silent(host, "off", False)

    def set_suspended(self, host, is_suspended):
        """A host that stands still renews no lease."""
        self._set_silent(host, "suspended", is_suspended)

    def _set_silent(self, host, why, is_silent):
        for mount in self._mounts[host].values():
            mount.set_silent(why, is_silent)
        self._note_faults()

    def kill_tools(self, host, name=""):
        for tool in [one for one in self.tools if one.host == host and one.name.startswith(name)]:
            tool.close()

    def note_node_ended(self, host):
        """A qemu-nbd exits with its client. A qemu-img runs on."""
        self.kill_tools(host, qemu_img.NBD_SERVER)

    def fence_end(self, pool, host):
        """Return Trio's time at which the server frees the locks of a host that it cannot reach."""
        return self._mounts[host][pool].lease_ends_at

    def is_usable(self, pool, host):
        mount = self._mounts[host][pool]
        return mount.is_reachable and not mount.server.is_full

    def path_of(self, host, pool, name):
        return self._mounts[host][pool].server.path / name

    def _note_faults(self):
        found = (mount for own in self._mounts.values() for mount in own.values())
        self._has_faults = any(not one.is_reachable or one.server.is_full for one in found)

    def _troubled_mount(self, path):
        if not self._has_faults or isinstance(path, int) or not (host := self.current_host()):
            return None
        mount = self.mount_of(host, os.fsdecode(path))
        mount.server.expire_leases()
        return mount if mount.server.name else None

    def _is_in_use(self, ask_server, path):
        """An NFS client first looks among its own locks, which include those that it has lost."""
        if ask_server(path):
            return True
        if not (host := self.current_host()):
            return False
        return any(file.has_lost_lock_on(path) for file in self.mount_of(host, path).files)

    def _mount_table(self):
        lines = [MountLine("1", "0", "8:1", "/", "/", "ext4", "/dev/sda1", ("rw",))]
        for number, server in enumerate(self.servers.values(), 2):
            kind, version = _FILE_SYSTEMS[server.kind]
            place = str(number), "1", f"0:{number}", "/", str(server.path)
            lines.append(MountLine(*place, kind, f"nas:/{server.name}", ("rw", "hard", version)))
        return lines

    def _kernel_files(self):
        (kernel := self._root / ".kernel").mkdir(parents=True, exist_ok=True)
        (kernel / "recover_lost_locks").write_text("N\n")
        (kernel / "mountstats").write_text(
            "".join(
                f"\ndevice nas:/{name} mounted on {server.path} with fstype nfs4\n"
                f"\tnfsv4: lease_time={self._lease_seconds}"
                for name, server in self.servers.items()
            )
        )
        yield nfs_mounts, "RECOVER_LOST_LOCKS", kernel / "recover_lost_locks"
        yield nfs_mounts, "MOUNTSTATS", kernel / "mountstats"
        yield mounts, "FSTAB", kernel / "fstab"
        yield mounts, "UNIT_DIRECTORIES", ()

    def _replacements(self):
        yield from self._kernel_files()
        yield mounts, "read_mounts", self._mount_table
        yield qemu_img, "_run_qemu_img_process", partial(tools.run_qemu_img, self)
        yield qemu_img, "environment", lambda confined: {}
        yield nbd, "serve_file", partial(tools.serve_file, self)
        yield qcow2, "is_in_use", partial(self._is_in_use, qcow2.is_in_use)
        yield Restic, "run", self.backup_target.run
        yield product_pools, "kill_orphans", lambda: self.kill_tools(self.current_host())
        yield disk_data, "available", lambda: False  # C would need threads and the wall clock.
        yield FencedDriver, "storage", self
        yield from file_calls.replacements(self._troubled_mount)

    @contextlib.contextmanager
    def installed(self):
        """Put the simulated programs and mounts in the place of the real ones, for the whole process."""
        with contextlib.ExitStack() as stack:
            driver = f"{FencedDriver.__module__}.{FencedDriver.__name__}"
            stack.enter_context(mock.patch.dict(registry.DRIVERS, fenced=driver))
            for replacement in self._replacements():
                stack.enter_context(mock.patch.object(*replacement))
            yield self
