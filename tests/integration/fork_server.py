"""Boots nodes as forks of one interpreter that has done the imports, which are most of a boot's time.

Each node is a process of its own and runs ``novacron.boot`` as ``__main__``.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

Boot = Callable[[list[str], Path, dict[str, str]], tuple[int, str]]
"""From arguments, working directory and environment to exit status and output."""

DEADLINE = 120
"""Seconds until a node that should have ended is killed."""


@contextmanager
def fork_server() -> Iterator[Boot]:
    with subprocess.Popen(
        [sys.executable, "-P", __file__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as server:

        def boot(arguments: list[str], cwd: Path, environment: dict[str, str]) -> tuple[int, str]:
            assert server.stdout is not None
            print(json.dumps([arguments, str(cwd), environment]), file=server.stdin, flush=True)
            status, output = json.loads(server.stdout.readline())
            return status, output

        yield boot


def _serve() -> None:
    for name in ("novacron.node.process", "novacron.config.validation", "cryptography.x509"):
        import_module(name)
    import_module("novacron.node.composition").component_classes()
    import_module("novacron.http").preload_imports()
    import_module("novacron.config").load((), {"api.port": 0, "dwcp.amst.port": 0}, {})
    gc.freeze()
    for line in sys.stdin:
        arguments, cwd, environment = json.loads(line)
        reader, writer = os.pipe()
        if (pid := os.fork()) == 0:
            for number, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), writer, writer)):
                os.dup2(descriptor, number)
            os.chdir(cwd)
            os.environ.clear()
            os.environ.update(environment)
            sys.argv[1:] = arguments
            signal.alarm(DEADLINE)
            runpy.run_module("novacron.boot", run_name="__main__")  # Ends with SystemExit.
        os.close(writer)
        with os.fdopen(reader, encoding="utf-8") as stream:
            output = stream.read()
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), output]), flush=True)


if __name__ == "__main__":
    _serve()
