"""A private PostgreSQL on a free port of the loopback, from Debian's package.

    with PostgreSQL() as server:
        connect(server.dsn())
        server.kill(); server.start()

PostgreSQL refuses to run as root, so under root it runs as ``postgres``, or else ``nobody``. Its
files are in a temporary directory. All calls block.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

from bench.harness import BenchError, child_environment
from bench.nodes.authority import Authority
from bench.processes import free_port

USER = "novacron"
DATABASE = "novacron"
_TIMEOUT_SECONDS = 300.0
_POLL_SECONDS = 0.02
_INSTALLED = Path("/usr/lib/postgresql")


def find_program(name: str) -> Path:
    """Return the path of a PostgreSQL executable; raise BenchError if it is not installed.

    Debian installs them in one directory per version, none on PATH.
    """
    versions = sorted(
        (path for path in _INSTALLED.glob("*/bin") if (path / name).exists()),
        key=lambda path: int(path.parent.name),
    )
    if versions:
        return versions[-1] / name
    found = shutil.which(name)
    if found is None:
        raise BenchError(f"{name} is not installed (Debian: apt-get install postgresql)")
    return Path(found)


class PostgreSQL:
    """A private PostgreSQL server, as a context manager; :attr:`port` survives restarts.

    Args:
      settings: ``postgresql.conf`` settings, in that file's syntax.
      directory: used instead of a temporary one, and not removed. Must be world-traversable.
      durable: whether fsync is on.
      authority: the CA that issues the server certificate; a new one by default.
      names: host names and addresses the certificate is valid for.
      standby_of: a running primary to replicate from until :meth:`promote`.
      proxy_port: replicate through this port instead of the primary's.
    """

    def __init__(
        self,
        *,
        settings: Mapping[str, str] | None = None,
        directory: Path | None = None,
        durable: bool = True,
        authority: Authority | None = None,
        names: Iterable[str] = ("localhost", "127.0.0.1"),
        standby_of: PostgreSQL | None = None,
        proxy_port: int | None = None,
    ) -> None:
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.password = "a password of the tests"
        self._standby_of = standby_of
        if authority is None:
            authority = Authority() if standby_of is None else standby_of.authority
        self.authority: Authority = authority
        self._own_directory = directory is None
        self._user = _server_user()
        self.directory = directory or Path(tempfile.mkdtemp(prefix="novacron-postgresql-"))
        self._process: subprocess.Popen[bytes] | None = None
        self._paused = False
        self.data = self.directory / "data"
        self.ca = self.directory / "ca.pem"
        try:
            self._initialize(dict(settings or {}), durable, proxy_port)
            self.issue_server_certificate(names)
        except BaseException:
            self._remove()
            raise

    # --- Setup ------------------------------------------------------------------------------------

    def _initialize(self, settings: dict[str, str], durable: bool, proxy_port: int | None) -> None:
        self.directory.chmod(0o755)
        if self._user is not None:
            os.chown(self.directory, self._user.pw_uid, self._user.pw_gid)
        self.write(self.ca, self.authority.certificate)
        if self._standby_of is None:
            secret = self.directory / "password"
            self.write(secret, self.password.encode())
            self._run(
                "initdb",
                *("--pgdata", str(self.data), "--username", USER, f"--pwfile={secret}"),
                *("--auth=scram-sha-256", "--encoding=UTF8", "--locale=C", "--no-sync"),
            )
        else:
            self._run(
                "pg_basebackup",
                *("--pgdata", str(self.data)),
                *("--dbname", self._standby_of.dsn(ca=self.ca, port=proxy_port)),
                *("--write-recovery-conf", "--checkpoint=fast", "--no-sync"),
                PGPASSWORD=self.password,
            )
        chosen = {
            "listen_addresses": "'127.0.0.1'",
            "port": str(self.port),
            "unix_socket_directories": f"'{self.directory}'",
            "ssl": "on",
            "ssl_cert_file": f"'{self.directory}/server.pem'",
            "ssl_key_file": f"'{self.directory}/server.key'",
            "ssl_ca_file": f"'{self.ca}'",
            "shared_buffers": "32MB",
            "fsync": "on" if durable else "off",
            "log_min_messages": "warning",
            "max_wal_senders": "4",
            "wal_level": "replica",
            "autovacuum_naptime": "1h",
        } | settings
        lines = "".join(f"{name} = {value}\n" for name, value in chosen.items())
        path = self.data / "postgresql.conf"
        self._configuration = path.read_bytes() + lines.encode()
        self.write(path, self._configuration)

    def issue_server_certificate(self, names: Iterable[str], *, days: float = 1.0) -> None:
        """Issue a server certificate valid for *days* (negative: expired); see :meth:`reload`."""
        certificate, key = self.authority.issue_names(names, days=days)
        self.write(self.directory / "server.pem", certificate)
        self.write(self.directory / "server.key", key)

    def issue_client_certificate(self, user: str) -> tuple[Path, Path]:
        """Issue a client certificate and key for *user*, for ``cert`` authentication."""
        certificate, key = self.authority.issue_names([], common_name=user)
        paths = self.directory / f"{user}.pem", self.directory / f"{user}.key"
        paths[0].write_bytes(certificate)
        paths[1].touch(mode=0o600)
        paths[1].write_bytes(key)
        return paths

    def allow(self, *lines: str) -> None:
        """Replace ``pg_hba.conf``; takes effect at :meth:`reload`."""
        self.write(self.data / "pg_hba.conf", "".join(f"{line}\n" for line in lines).encode())

    def write(self, path: Path, data: bytes) -> None:
        path.write_bytes(data)
        path.chmod(0o600)
        if self._user is not None:
            os.chown(path, self._user.pw_uid, self._user.pw_gid)

    # --- Lifecycle --------------------------------------------------------------------------------

    @property
    def pid(self) -> int:
        if self._process is None:
            raise BenchError("PostgreSQL is not running")
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self, *, wait: bool = True) -> None:
        """Start the server; with *wait*, block until it takes connections or raise BenchError."""
        with self.log.open("ab") as output:
            self._process = subprocess.Popen(
                [str(find_program("postgres")), "-D", str(self.data)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=child_environment(HOME=str(self.directory)),
                cwd=self.directory,
                start_new_session=True,
                user=None if self._user is None else self._user.pw_uid,
                group=None if self._user is None else self._user.pw_gid,
            )
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        ready = [str(find_program("pg_isready")), "-q", "-h", "127.0.0.1", "-p", str(self.port)]
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while subprocess.run(ready, check=False, timeout=_TIMEOUT_SECONDS).returncode != 0:
            if not self.running or time.monotonic() > deadline:
                raise BenchError(f"PostgreSQL did not start:\n{self.log.read_text()[-2000:]}")
            time.sleep(_POLL_SECONDS)

    def stop(self) -> None:
        """Stop the server cleanly (a fast shutdown)."""
        self._terminate(signal.SIGINT)

    def kill(self) -> None:
        """Kill all server processes at once with SIGKILL, simulating a crash."""
        self._terminate(signal.SIGKILL)

    def _terminate(self, number: signal.Signals) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        if self._paused:
            self._signal_all(process.pid, signal.SIGCONT)
            self._paused = False
        family = _server_pids(process.pid)
        if number is signal.SIGKILL:
            self._signal_all(process.pid, number)
        else:
            process.send_signal(number)
        try:
            process.wait(timeout=_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            self._signal_all(process.pid, signal.SIGKILL)
            process.wait()
        _wait_exited(family)
        # A killed server leaves its lock file, and shared memory that the next start reuses.
        (self.data / "postmaster.pid").unlink(missing_ok=True)

    def pause(self) -> None:
        """Pause all server processes with SIGSTOP."""
        self._signal_all(self.pid, signal.SIGSTOP)
        self._paused = True

    def resume(self) -> None:
        self._signal_all(self.pid, signal.SIGCONT)
        self._paused = False

    def _signal_all(self, pid: int, number: signal.Signals) -> None:
        for process in _server_pids(pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, number)

    def promote(self) -> None:
        """Promote this standby and wait until it accepts writes; raise BenchError on failure."""
        self._run("pg_ctl", "promote", "--pgdata", str(self.data), "--wait", "--silent")

    def follow(self, primary: PostgreSQL, *, proxy_port: int | None = None) -> None:
        """Turn this stopped server into a standby of *primary*, its former standby.

        ``pg_rewind`` discards writes that *primary* never received. Call :meth:`start` afterwards.
        Raises BenchError if the servers share no history or the required WAL is missing.
        """
        # Before PostgreSQL 16 a promoted server reports the old timeline until its first
        # checkpoint, and nothing would be rewound.
        primary.psql("CHECKPOINT", database="postgres")
        self._run(
            "pg_rewind",
            *("--target-pgdata", str(self.data), "--write-recovery-conf", "--no-sync"),
            *("--source-server", primary.dsn(ca=self.ca, port=proxy_port, database="postgres")),
            PGPASSWORD=self.password,
        )
        # pg_rewind copied the primary's configuration, including its port.
        self.write(self.data / "postgresql.conf", self._configuration)

    def set(self, name: str, value: str) -> None:
        """Change a server setting persistently and reload; raise BenchError on failure."""
        self.psql(f"ALTER SYSTEM SET {name} = '{value}'", database="postgres")
        self.reload()

    def set_offline(self, name: str, value: str) -> None:
        """Change a setting persistently while the server is stopped."""
        path = self.data / "postgresql.auto.conf"
        self.write(path, path.read_bytes() + f"{name} = '{value}'\n".encode())

    def reload(self) -> None:
        """Make the server reload its configuration and certificates."""
        os.kill(self.pid, signal.SIGHUP)

    # --- Clients ----------------------------------------------------------------------------------

    @property
    def log(self) -> Path:
        return self.directory / "server.log"

    def dsn(
        self,
        *,
        user: str = USER,
        database: str = DATABASE,
        host: str = "127.0.0.1",
        ca: Path | None = None,
        port: int | None = None,
    ) -> str:
        """Return a connection string with full TLS verification and no password."""
        return (
            f"host={host} port={port or self.port} dbname={database} user={user}"
            f" sslmode=verify-full sslrootcert={ca or self.ca}"
        )

    def psql(self, sql: str, *, database: str = DATABASE) -> str:
        """Run *sql* as the superuser; return ``|``-separated columns, or raise BenchError."""
        command = [str(find_program("psql")), self.dsn(database=database), "-qAtX"]
        result = subprocess.run(
            [*command, "-v", "ON_ERROR_STOP=1", "-c", sql],
            env=child_environment(PGPASSWORD=self.password),
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
        if result.returncode != 0:
            raise BenchError(f"psql: {result.stderr.strip()}")
        return result.stdout.strip()

    def create_database(self, name: str = DATABASE) -> None:
        """Create the empty database *name*, dropping any existing one."""
        self.psql(f'DROP DATABASE IF EXISTS "{name}" WITH (FORCE)', database="postgres")
        self.psql(f'CREATE DATABASE "{name}"', database="postgres")

    # --- Helpers ----------------------------------------------------------------------------------

    def _run(self, name: str, *arguments: str, **variables: str) -> None:
        result = subprocess.run(
            [str(find_program(name)), *arguments],
            # The server's user cannot read the caller's home directory.
            env=child_environment(HOME=str(self.directory), **variables),
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
            user=None if self._user is None else self._user.pw_uid,
            group=None if self._user is None else self._user.pw_gid,
        )
        if result.returncode != 0:
            raise BenchError(f"{name} failed:\n{result.stderr[-2000:]}")

    def _remove(self) -> None:
        if self._own_directory:
            shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self) -> Self:
        try:
            self.start()
            if self._standby_of is None:
                self.psql(f'CREATE DATABASE "{DATABASE}"', database="postgres")
        except BaseException:
            self.kill()
            self._remove()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.kill()
        self._remove()


def _server_user() -> pwd.struct_passwd | None:
    """Return the user to run the server as, or None for the current user."""
    if os.geteuid() != 0:
        return None
    for name in ("postgres", "nobody"):
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name)
    raise BenchError("PostgreSQL cannot run as root, and neither user postgres nor nobody exists")


def _server_pids(postmaster: int) -> list[int]:
    """Return the PIDs of the postmaster and its children.

    The postmaster comes first, so that once signalled it forks no more. Each child has its own
    session and no children.
    """
    found = [postmaster]
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        with contextlib.suppress(OSError):
            # The name in the second field may hold spaces and parentheses.
            parent = (entry / "stat").read_text().rpartition(")")[2].split()[1]
            if int(parent) == postmaster:
                found.append(int(entry.name))
    return found


def _wait_exited(processes: Iterable[int]) -> None:
    """Wait until *processes* have exited or are zombies, freeing shared memory and the port."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    for process in processes:
        while _is_alive(process):
            if time.monotonic() > deadline:
                raise BenchError(f"timed out waiting for PostgreSQL process {process} to exit")
            time.sleep(_POLL_SECONDS)


def _is_alive(process: int) -> bool:
    try:
        state = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return False
    return state not in ("Z", "X")
