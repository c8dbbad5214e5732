"""GridFTP as a baseline for file transfers over parallel TCP streams."""

from __future__ import annotations

import os
import re
from pathlib import Path

from bench.amst.file_peers import CopyResult, verify_copy
from bench.harness import BenchError
from bench.processes import MeasuredProcess, find_program, first_line

_SERVER = ("globus-gridftp-server", "globus-gridftp-server-progs")
_CLIENT = ("globus-url-copy", "globus-gass-copy-progs")
_START_SECONDS = 120.0
_BLOCK_BYTES = 1024**2


def version() -> str:
    server = first_line([find_program(*_SERVER), "-version"])
    return f"{server}, {first_line([find_program(*_CLIENT), '-version'])}"


def time_transfer(
    source: Path, target: Path, *, streams: int, timeout: float = 300.0
) -> CopyResult:
    """Time a GridFTP download over *streams* loopback connections, without TLS or checksums.

    A server started by root runs as ``nobody``, which must be able to read *source*. The time
    covers the whole client process. Raises BenchError on failure, timeout or a corrupt copy.
    """
    as_nobody = ["-anonymous-user", "nobody"] if os.geteuid() == 0 else []
    served = [find_program(*_SERVER), "-aa", *as_nobody, "-p", "0", "-c", os.devnull]
    # -1: exit after one connection, so that the total CPU time is available.
    served += ["-control-interface", "127.0.0.1", "-data-interface", "127.0.0.1"]
    served += ["-no-detach", "-1"]
    with MeasuredProcess(served) as server:
        output = server.wait_output("\n", _START_SECONDS)
        port = re.search(r"listening at \S+:(\d+)", output)
        if port is None:
            raise BenchError(f"the GridFTP server did not report its port: {output}")
        copied = [find_program(*_CLIENT), "-p", str(streams), "-bs", str(_BLOCK_BYTES)]
        copied += [f"ftp://127.0.0.1:{port[1]}{source.resolve()}", f"file://{target.resolve()}"]
        with MeasuredProcess(copied) as client:
            received = client.wait(timeout)
        sent = server.wait(_START_SECONDS)
    verify_copy(source, target, "globus-url-copy")
    return CopyResult.from_timing(source, received.seconds, received.cpu_seconds + sent.cpu_seconds)
