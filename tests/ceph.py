"""A small Ceph cluster: one monitor, one manager and one OSD, with authentication."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import uuid
from pathlib import Path

from tests.waiting import wait_until

USER = "novacron"
SYSTEM_PYTHON = "/usr/bin/python3"  # It has Ceph's bindings.

# Debian 13's OSD does not find its object classes by default.
_CLASSES = next(Path("/usr/lib").glob("*/rados-classes"), "/usr/lib/rados-classes")

# By default the daemons format several lines for each request, to print them after a crash.
_QUIET = "\n".join(
    f"debug {part} = 0/0"
    for part in ("osd", "optracker", "objclass", "bluestore", "bluefs", "bdev", "mon", "paxos")
)

_CONFIG = """
[global]
fsid = {fsid}
mon host = v2:{host}:{port}
ms bind msgr1 = false
keyring = {root}/keyring
run dir = {root}
crash dir = {root}
log file = {root}/$name.log
mon cluster log to file = false
admin socket = ""
mon data = {root}/mon
mgr data = {root}/mgr
mgr module path = {root}/mgr
mgr initial modules = ""
mgr stats period = 1
mgr tick period = 1
mon tick interval = 1
mon data avail crit = 0
paxos propose interval = 0.01
paxos min wait = 0.001
osd data = {root}/osd
bluestore block size = 17179869184
bluestore fsck on mkfs = false
bdev flock retry = 30
osd pool default size = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
osd class dir = {classes}
osd op queue = wpq
osd op num shards = 2
osd enable op tracker = false
osd snap trim sleep hdd = 0
osd client watch timeout = {watch_seconds}
[mon]
{quiet}
[osd]
{quiet}
public addr = {host}
cluster addr = {host}
[mgr]
public addr = {host}
"""

_ADMIN = """
import json, sys, rados, rbd

def command(words):
    status, output, why = cluster.mon_command(json.dumps(words), b"")
    if status:
        raise OSError(-status, why)
    return output.decode()

def images(pool):
    with cluster.open_ioctx(pool) as io:
        return rbd.RBD().list(io) + [one["name"] for one in rbd.RBD().trash_list(io)]

limits = dict.fromkeys(("client_mount_timeout", "rados_mon_op_timeout", "rados_osd_op_timeout"), "180")
with rados.Rados(conffile=sys.argv[1], conf=limits) as cluster:
    for function, argument in map(json.loads, sys.stdin):
        try:
            reply = {"result": globals()[function](argument)}
        except Exception as exc:
            reply = {"error": repr(exc)}
        print(json.dumps(reply), flush=True)
"""
"""A client that stays connected, for what tests ask again and again. Each start of ``ceph`` or
``rbd`` costs tenths of a CPU second."""


def _run(*command):
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, (command, done.stderr)
    return done.stdout


class Ceph:
    """*config* and *keyring* are what an operator gives to ``pool add``."""

    def __init__(self, root: Path):
        self.root = root
        self.config, self.keyring = root / "ceph.conf", root / "client.keyring"
        self.daemons = []
        self._admin, self._asking = None, threading.Lock()
        self._next_pool = ""

    def ceph(self, *words):
        return json.loads(_run("ceph", "-c", self.config, "-f", "json", *words).strip() or "null")

    def _call(self, function, argument):
        with self._asking:
            print(json.dumps([function, argument]), file=self._admin.stdin, flush=True)
            try:
                line = self._admin.stdout.readline()
            except BaseException:
                self._admin.kill()  # Or the next call would get this one's reply.
                raise
        reply = json.loads(line or '{"error": "the client has ended"}')
        assert "error" not in reply, (argument, reply["error"])
        return reply["result"]

    def _ask(self, prefix, **arguments):
        printed = self._call("command", {"prefix": prefix, "format": "json", **arguments})
        return json.loads(printed.strip() or "null")

    def rbd(self, *words):
        return _run("rbd", "-c", self.config, "-p", self.pool, *words)

    def request(self, name="fast"):
        """The body of ``pool.add``."""
        files = {"ceph_config": self.config.read_text(), "keyring": self.keyring.read_text()}
        return {"name": name, "rbd_pool": self.pool, **files}

    def new_pool(self):
        """Go on with an empty pool."""
        self.pool = self._next_pool or self._begin_pool()
        self.allow(self.pool)
        self._wait_for_space(self.pool)
        self._next_pool = self._begin_pool()  # The manager takes seconds to report a pool.

    def allow(self, *pools):
        caps = ", ".join(f"profile rbd pool={pool}" for pool in pools)
        self._ask("auth caps", entity=f"client.{USER}", caps=["mon", "profile rbd", "osd", caps])

    def create_pool(self, name):
        self._wait_for_space(self._begin_pool(name))

    def _begin_pool(self, name=""):
        name = name or f"vms-{uuid.uuid4().hex[:8]}"
        self._ask("osd pool create", pool=name, pg_num=1)
        return name

    def _wait_for_space(self, name):
        def has_space():
            pools = self._ask("df")["pools"]
            return any(one["name"] == name and one["stats"]["max_avail"] for one in pools)

        wait_until(has_space, "the manager's report of free space", every=0.1)

    def images(self):
        """With those that Ceph keeps in its own trash for their clones."""
        return set(self._call("images", self.pool))

    def watchers(self, image):
        status = json.loads(self.rbd("status", "--format=json", image))
        return {one["address"] for one in status["watchers"]}

    def blocklist(self):
        lines = self._call("command", {"prefix": "osd blocklist ls"}).splitlines()
        return dict(line.split() for line in lines)

    @contextlib.contextmanager
    def unreachable(self):
        for daemon in self.daemons:
            daemon.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for daemon in self.daemons:
                daemon.send_signal(signal.SIGCONT)

    def set_full(self, full, pool=None):
        def is_full():
            return any(
                one["pool_name"] == pool and "full" in one["flags_names"].split(",")
                for one in self._ask("osd pool ls", detail="detail")
            )

        pool = pool or self.pool
        self._ask("osd pool set-quota", pool=pool, field="max_objects", val=str(int(full)))
        wait_until(lambda: is_full() == full, "the monitor to apply the quota", every=0.1)

    def _add_key(self, file, name, **caps):
        options = [word for kind, cap in caps.items() for word in ("--cap", kind, cap)]
        _run("ceph-authtool", file, *["-C"] * (not file.exists()), "-g", "-n", name, *options)

    def _start(self, kind, name):
        command = ["setpriv", "--pdeathsig=KILL", f"ceph-{kind}", "-c", self.config]
        command += ["-f", "-i", name]
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        self.daemons.append(subprocess.Popen(command, **quiet, start_new_session=True))

    def start(self, host, watch_seconds):
        root, fsid, osd = self.root, uuid.uuid4(), uuid.uuid4()
        with socket.create_server((host, 0)) as free:
            port = free.getsockname()[1]
        self.config.write_text(
            _CONFIG.format(
                classes=_CLASSES,
                quiet=_QUIET,
                root=root,
                fsid=fsid,
                port=port,
                host=host,
                watch_seconds=watch_seconds,
            )
        )
        keys, monmap = root / "keyring", root / "monmap"
        for name in ("mon.", "client.admin", "mgr.x", "osd.0"):
            self._add_key(keys, name, mon="allow *", osd="allow *", mgr="allow *")
        self._add_key(self.keyring, f"client.{USER}", mon="profile rbd")
        _run("ceph-authtool", keys, "--import-keyring", self.keyring)
        for name in ("mgr", "osd"):
            (root / name).mkdir()
        address = f"[v2:{host}:{port}]"
        _run("monmaptool", "--create", "--fsid", fsid, "--addv", "a", address, monmap)
        _run("ceph-mon", "-c", self.config, "--mkfs", "-i", "a", "--monmap", monmap)
        self._start("mon", "a")
        self._admin = subprocess.Popen(
            ["setpriv", "--pdeathsig=KILL", SYSTEM_PYTHON, "-I", "-c", _ADMIN, self.config],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._ask("osd create", uuid=str(osd))
        self._start("mgr", "x")
        _run("ceph-osd", "-c", self.config, "-i", "0", "--mkfs", "--osd-uuid", osd)
        self._start("osd", "0")
        self.new_pool()

    def stop(self):
        for process in filter(None, (self._admin, *self.daemons)):
            with process:
                process.kill()


@contextlib.contextmanager
def ceph_cluster(host="127.0.0.1", watch_seconds=30):
    cluster = Ceph(Path(tempfile.mkdtemp(prefix="ceph-")))
    try:
        cluster.start(host, watch_seconds)
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(cluster.root)
