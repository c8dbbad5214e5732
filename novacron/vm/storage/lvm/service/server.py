"""The LVM service: ``python -m novacron.vm.storage.lvm.service.server``, run by novacron-lvm.service.

Each request has a thread, because I/O to a lost array cannot be interrupted. The mappings are the
kernel's, so the service can be restarted under running VMs.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import logging
import os
import pwd
import select
import signal
import socket
import struct
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import novacron
from novacron.errors import NovaCronError
from novacron.pacing import clock
from novacron.system import exits
from novacron.vm.errors import VmUnavailableError, VmUnresponsiveError
from novacron.vm.privileged.packets import (
    MAX_MESSAGE_BYTES,
    encode_success_response,
    pack,
    unpack,
)
from novacron.vm.privileged.sockets import file_id, file_version, listen_on_unix_socket
from novacron.vm.storage.lvm.service import messages
from novacron.vm.storage.lvm.service.device_mapper import DeviceMapper
from novacron.vm.storage.lvm.service.devices import Devices
from novacron.vm.storage.lvm.service.dispatch import Dispatch
from novacron.vm.storage.lvm.service.host import Call, Host
from novacron.vm.storage.lvm.service.messages import UNIT

log = logging.getLogger("novacron.lvm-service")

MAX_CONNECTIONS = 1024
MAX_IN_LANE = 32
PACKET_SECONDS = 30.0
SWEEP_SECONDS = 5.0
STOP_SECONDS = 20.0
"""How long a service that is stopping waits for the requests that it has begun."""

_CREDENTIALS = struct.Struct("iII")  # struct ucred: pid, uid, gid
_FIRST_PASSED_DESCRIPTOR = 3


class Server:
    """Serves root and the host's owner. *path* is the socket, unless a service manager owns that."""

    def __init__(self, host: Host, listener: socket.socket, path: Path | None) -> None:
        self._host = host
        self._listener = listener
        self._path = path
        self._dispatch = Dispatch()
        self._lock = threading.Lock()
        self._lanes: Counter[tuple[str, str]] = Counter()
        self._threads: list[threading.Thread] = []

    def serve(self, stop: socket.socket, linger_seconds: float | None) -> None:
        """Serve until *stop* is readable, NovaCron is upgraded, or the socket is deleted.

        With *linger_seconds*, also return after that long without requests and mappings.
        """
        source = Path(novacron.__file__)
        version, socket_id = file_version(source), self._path and file_id(self._path)
        last_work = next_sweep = clock.monotonic()
        while socket_id == (self._path and file_id(self._path)):
            timeout = max(0.0, next_sweep - clock.monotonic())
            ready = select.select([self._listener, stop], [], [], timeout)[0]
            if stop in ready or version != file_version(source):
                break
            self._threads = [thread for thread in self._threads if thread.is_alive()]
            if ready:
                self._accept()
            now = clock.monotonic()
            if ready or self._threads:
                last_work = now
            if now >= next_sweep:
                next_sweep = now + SWEEP_SECONDS
                if self._host.sweep():
                    last_work = now
                elif linger_seconds is not None and now - last_work > linger_seconds:
                    if self._path is not None:
                        self._path.unlink()
                    break
        self._listener.close()
        deadline = clock.monotonic() + STOP_SECONDS
        for thread in self._threads:
            thread.join(max(0.0, deadline - clock.monotonic()))

    def _accept(self) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            connection = stack.enter_context(self._listener.accept()[0])
            connection.settimeout(PACKET_SECONDS)
            # Here, so that no other user can take up the threads.
            if (refusal := self._refusal(connection)) is not None:
                connection.send(messages.encode_error_response(refusal))
                return
            thread = threading.Thread(target=self._serve_one, args=[connection], daemon=True)
            thread.start()
            self._threads.append(thread)
            stack.pop_all()

    def _refusal(self, connection: socket.socket) -> NovaCronError | None:
        found = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        _, uid, _ = _CREDENTIALS.unpack(found)
        if uid not in (0, self._host.owner):
            return VmUnavailableError(
                f"the LVM service denied access to user {uid}",
                why=f"only root and user {self._host.owner} are allowed",
                remedy=f"pass the node's user to --allow in {UNIT}",
            )
        return _crowded_error(MAX_CONNECTIONS) if len(self._threads) >= MAX_CONNECTIONS else None

    def _serve_one(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            connection.send(messages.GREETING)
            packet, attached = pack(self._respond(connection))
            try:
                socket.send_fds(connection, [packet], attached)
            finally:
                for descriptor in attached:
                    os.close(descriptor)

    def _respond(self, connection: socket.socket) -> bytes:
        """Return the response to the connection's request. Raises OSError if the client has left."""
        call = Call(self._host, connection)
        try:
            message = _receive(connection)
            call.check_client()
            request, handler = self._dispatch.decode(message)
            with self._in_lane(request):
                return encode_success_response(handler(call, request))
        except NovaCronError as exc:
            return messages.encode_error_response(exc)
        except ConnectionError:
            raise
        except Exception as exc:
            log.exception("a request failed")
            error = VmUnavailableError(
                "the LVM service failed",
                why=repr(exc)[:300],
                remedy=f"read its log: journalctl -u {UNIT}",
            )
            return messages.encode_error_response(error)

    @contextlib.contextmanager
    def _in_lane(self, request: Any) -> Iterator[None]:
        subject = getattr(request, "group", "") or getattr(request, "device", "")
        lane = Counter([(subject, getattr(request, "lane", "read"))])
        with self._lock:
            if any(self._lanes[key] >= MAX_IN_LANE for key in lane):
                raise _crowded_error(MAX_IN_LANE)
            self._lanes += lane
        try:
            yield
        finally:
            with self._lock:
                self._lanes -= lane


def _receive(connection: socket.socket) -> bytes:
    packet, descriptors, _, _ = socket.recv_fds(connection, MAX_MESSAGE_BYTES, 1)
    try:
        return unpack(packet, descriptors)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def _crowded_error(count: int) -> VmUnresponsiveError:
    return VmUnresponsiveError(
        "the LVM service cannot take another request",
        why=f"{count} earlier ones have not ended; an array may not be responding",
        remedy="check the paths with multipath -ll",
    )


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m novacron.vm.storage.lvm.service.server",
        description="Run LVM and map logical volumes for a NovaCron node.",
    )
    parser.add_argument("--allow", required=True, metavar="USER", help="the node's user")
    parser.add_argument(
        "--devices",
        type=Path,
        default=Path("/dev/novacron"),
        metavar="DIRECTORY",
        help="where device nodes are made; a boot must empty it (default: %(default)s)",
    )
    parser.add_argument(
        "--runtime",
        type=Path,
        metavar="DIRECTORY",
        help="where locks are kept (default: beside the socket)",
    )
    parser.add_argument(
        "--state",
        type=Path,
        metavar="DIRECTORY",
        help="where saved metadata and the progress of wipes are kept (default: with the locks)",
    )
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        metavar="DEVICE",
        help="touch no block device but those named by this option",
    )
    parser.add_argument(
        "--linger",
        type=float,
        metavar="SECONDS",
        help="exit after this long without requests and mappings",
    )
    parser.add_argument(
        "socket",
        type=Path,
        metavar="SOCKET",
        help="where to listen, unless systemd passes a socket",
    )
    return parser


def main(argv: Sequence[str] | None = None, prepare: Callable[[Host], None] | None = None) -> int:
    """Run the LVM service. *prepare* may replace parts of the host before the first request."""
    parser = _parser()
    args = parser.parse_args(argv)
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    try:
        owner = pwd.getpwnam(args.allow).pw_uid
    except KeyError:
        parser.error(f"user {args.allow} does not exist")
    directory, nodes = (args.runtime or args.socket.parent).absolute(), args.devices.absolute()
    mapper = DeviceMapper(hashlib.sha256(os.fsencode(nodes)).hexdigest()[:8])
    host = Host(directory, args.state or directory, nodes, owner, Devices(args.only), mapper)
    if prepare is not None:
        prepare(host)
    stop, signalled = socket.socketpair()
    signalled.setblocking(False)
    signal.set_wakeup_fd(signalled.fileno())
    signal.signal(signal.SIGTERM, lambda *_: None)
    if os.environ.get("LISTEN_PID") == str(os.getpid()):
        server = Server(host, socket.socket(fileno=_FIRST_PASSED_DESCRIPTOR), None)
    else:
        try:
            server = Server(host, listen_on_unix_socket(args.socket), args.socket)
        except OSError as exc:
            log.error("cannot listen on %s: %s", args.socket, exc.strerror or exc)
            return exits.FAILED
    server.serve(stop, args.linger)
    return exits.OK


if __name__ == "__main__":
    sys.exit(main())
