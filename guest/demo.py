"""``make demo``: start a node with a first VM, and suggest next steps."""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import signal
import socket
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from guest.build import CHECKOUT, READY, GuestError, build
from guest.isolation import isolate_network
from guest.node import TIMEOUT_SECONDS, Node, running

PACKAGES = {"qemu-system-x86_64": "qemu-system-x86", "qemu-img": "qemu-utils"}


def main() -> int:
    parser = argparse.ArgumentParser(prog="make demo", description=__doc__)
    parser.add_argument("--once", action="store_true", help="exit after the demonstration")
    args = parser.parse_args()
    # A shell may have set SIGINT to be ignored for a background job.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    folder = Path(tempfile.mkdtemp(prefix="novacron-demo-"))
    try:
        _check_qemu()
        kernel, initrd = build(_print_line)
        if args.once:  # Otherwise a browser and a second terminal have to reach the node.
            isolate_network()
        _print_line("Starting a node")
        with running(folder) as node:
            _run_demo(node, kernel, initrd)
            if not args.once:
                _print_next_steps(node)
                signal.pause()
    except KeyboardInterrupt:
        _print_line("\nStopping the demo")
    except GuestError as exc:
        print(f"demo: {exc}", file=sys.stderr)
        return 1
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return 0


def _print_line(text: str) -> None:
    print(text, flush=True)


def _check_qemu() -> None:
    missing = [package for program, package in PACKAGES.items() if not shutil.which(program)]
    if missing:
        raise GuestError(
            f"QEMU is not installed. On Debian and Ubuntu: apt install {' '.join(missing)}"
        )


def _run_demo(node: Node, kernel: Path, initrd: Path) -> None:
    port = _free_port()
    create = ["vm", "create", "demo"]
    create += ["--kernel", os.path.relpath(kernel, CHECKOUT)]
    create += ["--initrd", os.path.relpath(initrd, CHECKOUT), "--append", "console=ttyS0 quiet"]
    create += ["--memory", "256M", "--publish", f"{port}:80"]
    _print_line(f"\n$ novacron {shlex.join(create)}")
    _print_line(node.command(*create).strip())

    _print_line("\n$ novacron vm console demo --log")
    console = Path(json.loads(node.command("vm", "show", "demo", "--json"))["console_log"])
    node.wait_for(READY, console)
    # Omit the prompt that follows: its escape sequences would make this terminal reply.
    _print_line("\n".join(_lines_until_ready(node.command("vm", "console", "demo", "--log"))))

    address = f"http://127.0.0.1:{port}/"
    _print_line(f"\n$ curl {address}")
    with urllib.request.urlopen(address, timeout=TIMEOUT_SECONDS) as answer:
        _print_line(answer.read().decode().strip())


def _lines_until_ready(log: str) -> Iterator[str]:
    for line in log.splitlines():
        yield line
        if READY in line:
            return


def _print_next_steps(node: Node) -> None:
    _print_line(f"""
The node and VM run until you press Ctrl-C. In another terminal:

  cd {shlex.quote(str(CHECKOUT))} && . .venv/bin/activate
  export NOVACRON_DATA_DIR={shlex.quote(str(node.data))}

  novacron vm console demo            # a shell in the guest; Ctrl-] leaves it
  novacron vm exec demo -- uname -a
  novacron vm snapshot demo first     # then: novacron vm restore demo first
  novacron vm list
  novacron vm --help

Or in a browser: {node.page} with the token in {node.data}/secrets/admin.token""")


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


if __name__ == "__main__":
    sys.exit(main())
