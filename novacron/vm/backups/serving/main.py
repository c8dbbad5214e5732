"""The server's process, which :mod:`novacron.vm.backups.disk_server` starts.

It reads its orders as a line of JSON, answers with one when it listens, and exits when its input
ends, and so with the node. Its standard error is a file that holds only the present problem.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import sys
import threading
from pathlib import Path
from typing import Any, Final

from novacron.vm.backups.serving import DAMAGED
from novacron.vm.backups.serving.blobs import Blobs, DamageError, WrongPasswordError
from novacron.vm.backups.serving.files import Files
from novacron.vm.backups.serving.nbd import NbdServer
from novacron.vm.backups.serving.storage import DirectoryStorage, Storage

HEADER_BYTES: Final = 4096
OOM_SCORE_ADJUSTMENT: Final = "500"  # It can be started again, unlike a guest.


def main() -> None:
    orders = json.loads(sys.stdin.readline())
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(OOM_SCORE_ADJUSTMENT)
    threading.Thread(target=_serve_until_failure, args=[orders], daemon=True).start()
    sys.stdin.read()
    # Threads that wait for a dead server would keep Python from exiting.
    os._exit(0)


def _serve_until_failure(orders: dict[str, Any]) -> None:
    try:
        storage = _open_storage(orders)
        files = Files(Blobs(storage, orders["location"]["password"], orders["snapshots"]), _report)
        if orders["manifest"] and orders["manifest"] not in storage.names("snapshots"):
            raise OSError("the backup has just been deleted")
        headers = {
            name: files.read(name, 0, min(size, HEADER_BYTES)).hex()
            for name, size in files.sizes.items()
        }
        listener = socket.socket(socket.AF_UNIX)
        Path(orders["socket"]).unlink(missing_ok=True)
        os.umask(0o111)  # The VM's run directory admits only QEMU's group.
        listener.bind(orders["socket"])
        listener.listen()
        sys.stdout.write(json.dumps(headers) + "\n")
        sys.stdout.flush()
        NbdServer(files).serve(listener)
    except Exception as exc:
        _report(exc)
    os._exit(1)


def _open_storage(orders: dict[str, Any]) -> Storage:
    location = orders["location"]
    if orders["sftp_server"]:
        from novacron.vm.backups.serving.sftp import SftpStorage

        return SftpStorage(location, orders["sftp_server"])
    if location["url"].startswith("s3:"):
        from novacron.vm.backups.s3_bucket import S3Bucket

        return S3Bucket(location)
    return DirectoryStorage(location["url"])


def _report(error: Exception | None) -> None:
    match error:
        case None:
            text = ""
        case DamageError():
            text = f"{DAMAGED}{error}"
        case OSError(strerror=str(why)):
            text = f"{error.filename}: {why}" if error.filename else why
        case OSError() | WrongPasswordError():
            text = str(error)
        case _:
            text = f"{type(error).__name__}: {error}"
    encoded = text.encode(errors="replace")
    os.pwrite(sys.stderr.fileno(), encoded, 0)
    os.ftruncate(sys.stderr.fileno(), len(encoded))
