"""VM start time against plain QEMU, list latency, node memory per VM, and node restarts."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench.harness import ROOT, BenchError, child_environment, interleaved, percentile, python
from bench.node import Boot
from guest.build import GuestError, build

READY = b"NovaCron guest ready"
"""The line that the guest's init writes to the console once it is ready."""
DEADLINE = 300.0
POLL = 0.002
MEMORY = 256 * 1024**2
MEMORY_DESCRIPTOR = 3


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--runs", type=int, default=11, help="VM starts per method (default: %(default)s)"
    )
    parser.add_argument(
        "--listed", type=int, default=1000, help="VMs to list (default: %(default)s)"
    )
    parser.add_argument(
        "--vms",
        type=int,
        default=4,
        help="VMs running while the node restarts (default: %(default)s)",
    )
    parser.add_argument(
        "--restarts", type=int, default=100, help="restarts of the node (default: %(default)s)"
    )


class Client:
    """An administrator's client for the node's REST API."""

    def __init__(self, boot: Boot) -> None:
        self._base = f"http://{boot.address('rest')}/api/v1/"
        token = (boot.data_dir / "secrets" / "admin.token").read_text().strip()
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def raw(self, method: str, path: str, body: object = None) -> bytes:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self._base + path, data, self._headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=DEADLINE) as answer:
                found: bytes = answer.read()
                return found
        except urllib.error.HTTPError as exc:
            raise BenchError(f"{method} {path}: {exc.read().decode(errors='replace')}") from exc

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.raw(method, path, body))

    def task(self, method: str, path: str, body: object = None) -> Any:
        """Start a task, wait for it to finish and return its result."""
        task = self.call(method, path, body)["task"]
        while task["state"] not in ("done", "failed", "cancelled"):
            task = self.call("GET", f"tasks/{task['id']}?wait=20&version={task['version']}")
        if task["state"] != "done":
            raise BenchError(f"{method} {path}: {task['error']}")
        return task["result"]


def measure(args: argparse.Namespace) -> dict[str, Any]:
    try:
        kernel, initrd = build(lambda text: print(text, file=sys.stderr))
    except GuestError as exc:
        raise BenchError(str(exc)) from exc
    folder = Path(tempfile.mkdtemp(prefix="novacron-bench-vm-"))
    keys = ["api.rate_limit=100000", "api.rate_burst=100000"]
    keys += ["vm.memory_overcommit=10", "vm.cpu_overcommit=1000"]
    settings = tuple(word for key in keys for word in ("--set", key))
    try:
        with _node(folder / "data", *settings) as boot:
            client = Client(boot)
            _upload(folder / "data", kernel, initrd)
            start = _starts(client, boot, args.runs)
            listed = _list(client, args.listed)
        return {
            "start": start,
            "list_1000_ms": listed,
            "node_mib_per_vm": _memory(folder / "memory", settings, 20),
            "restart": _restarts(folder / "restart", settings, args.vms, args.restarts),
            "runs": args.runs,
        }
    finally:
        _end_machines(folder)
        shutil.rmtree(folder, ignore_errors=True)


@contextlib.contextmanager
def _node(data: Path, *settings: str) -> Iterator[Boot]:
    data.parent.mkdir(parents=True, exist_ok=True)
    with Boot(data, *settings) as boot:
        yield boot
        boot.stop()


def _upload(data: Path, kernel: Path, initrd: Path) -> None:
    """Upload the guest's kernel and initrd by creating a stopped VM with the CLI."""
    command = ["vm", "create", "first", "--no-start", "--data-dir", str(data)]
    command += ["--kernel", str(kernel), "--initrd", str(initrd)]
    done = subprocess.run(
        python("-m", "novacron", *command),
        cwd=ROOT,
        env=child_environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise BenchError(done.stderr)


# --- Starts ----------------------------------------------------------------------------------------


def _starts(client: Client, boot: Boot, runs: int) -> dict[str, Any]:
    """Time VM starts by the node and by plain QEMU, until the guest reports ready."""
    first = client.call("GET", "vms/first")
    wanted = {
        "name": "bench",
        "memory_bytes": MEMORY,
        "kernel": first["kernel"],
        "initrd": first["initrd"],
        "append": "console=ttyS0 quiet",
    }
    ours: list[float] = []
    bare: list[float] = []
    command: list[str] = []

    def by_node() -> None:
        began = time.monotonic()
        client.task("POST", "vms", wanted)
        machine = client.call("GET", "vms/bench")
        ours.append(_until_ready(Path(machine["console_log"])) - began)
        command[:] = Path(f"/proc/{machine['pid']}/cmdline").read_text().split("\0")[:-1]
        client.task("DELETE", "vms/bench?force=true")

    def by_hand() -> None:
        bare.append(_bare(_standing_alone(command), boot.data_dir.parent / "bare"))

    by_node()  # Captures the command line for plain QEMU.
    ours.clear()
    interleaved([by_node, by_hand], runs, warm_up=1, progress=_say("starts"))
    seconds, bare_seconds = percentile(ours[1:], 0.5), percentile(bare[1:], 0.5)
    return {
        "ratio_to_bare": round(seconds / bare_seconds, 3),
        "seconds": round(seconds, 3),
        "bare_seconds": round(bare_seconds, 3),
    }


def _standing_alone(command: list[str]) -> list[str]:
    """Return the VM's QEMU command line without the seed disk, which is deleted with the VM."""
    kept: list[str] = []
    for option, value in zip(command[1:], [*command[2:], ""], strict=True):
        if option.startswith("-") and not ("seed" in value and option in ("-blockdev", "-device")):
            kept += [option] if value.startswith("-") or not value else [option, value]
    return [command[0], *kept]


def _bare(command: list[str], folder: Path) -> float:
    """Return the seconds from starting QEMU until the guest is ready."""
    folder.mkdir()
    memory = os.memfd_create("pc.ram")
    try:
        size = next(part for part in command if part.startswith("memory-backend-file"))
        os.truncate(memory, int(size.split("size=")[1].split(",")[0]))
        began = time.monotonic()
        process = subprocess.Popen(
            ["sh", "-c", f'exec "$@" {MEMORY_DESCRIPTOR}<>/proc/self/fd/{memory}', "sh", *command],
            cwd=folder,
            pass_fds=(memory,),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            return _until_ready(folder / "console.log") - began
        finally:
            process.kill()
            process.wait()
    finally:
        os.close(memory)
        shutil.rmtree(folder)


def _until_ready(log: Path) -> float:
    """Wait for the guest's ready line in *log* and return the monotonic time."""
    give_up = time.monotonic() + DEADLINE
    while (now := time.monotonic()) < give_up:
        with contextlib.suppress(FileNotFoundError):
            if READY in log.read_bytes():
                return now
        time.sleep(POLL)
    raise BenchError(
        f"timed out waiting for the guest to boot:\n{log.read_text(errors='replace')[-2000:]}"
    )


# --- The node's own cost ------------------------------------------------------------------------------


def _list(client: Client, count: int) -> float:
    """Return the milliseconds needed to list *count* VMs, as the median of 21 requests."""
    wanted = {"kernel": client.call("GET", "vms/first")["kernel"], "start": False}
    have = len(client.call("GET", "vms")["vms"])
    say = _say("VMs")
    for number in range(have, count):
        client.task("POST", "vms", {"name": f"vm-{number}", **wanted})
        if number % 100 == 0:
            say(number, count)
    taken = []
    for _ in range(21):
        began = time.monotonic()
        client.raw("GET", "vms")
        taken.append((time.monotonic() - began) * 1000)
    return round(percentile(taken, 0.5), 1)


def _memory(data: Path, settings: tuple[str, ...], count: int) -> float:
    """Return the node's extra MiB of memory per running VM, over *count* VMs with no guest OS."""
    with _node(data, *settings) as boot:
        client = Client(boot)
        _run(client, "first")
        time.sleep(2)  # Exclude the one-off imports that the first VM triggers.
        before = boot.resident_mib()
        for number in range(count):
            _run(client, f"vm-{number}")
        time.sleep(2)
        found = (boot.resident_mib() - before) / count
        for machine in client.call("GET", "vms")["vms"]:
            client.task("DELETE", f"vms/{machine['id']}?force=true")
    return round(found, 3)


def _run(client: Client, name: str) -> None:
    client.task("POST", "vms", {"name": name, "disk_bytes": 1024**2, "memory_bytes": 32 * 1024**2})


def _restarts(data: Path, settings: tuple[str, ...], vms: int, restarts: int) -> dict[str, Any]:
    """Restart the node repeatedly, by SIGKILL and SIGTERM in turn, and compare the VMs' PIDs."""
    with _node(data, *settings) as boot:
        for number in range(vms):
            _run(Client(boot), f"vm-{number}")
        before = _pids(Client(boot))
    changed = 0
    began = time.monotonic()
    say = _say("restarts")
    for number in range(restarts):
        with Boot(data, *settings) as boot:
            if _pids(Client(boot)) != before:
                changed += 1
            if number % 2:
                boot.stop()
            else:
                boot.process.send_signal(signal.SIGKILL)
        say(number + 1, restarts)
    seconds = time.monotonic() - began
    return {
        "vms": vms,
        "restarts": restarts,
        "pids_changed": changed,
        "seconds": round(seconds / restarts, 3),
    }


def _pids(client: Client) -> dict[str, int]:
    """Return each VM's PID by name, waiting up to 10 s for the node to find them all."""
    give_up = time.monotonic() + 10
    while True:
        found = {vm["name"]: vm["pid"] for vm in client.call("GET", "vms")["vms"]}
        if None not in found.values() or time.monotonic() > give_up:
            return found
        time.sleep(0.02)


def _end_machines(folder: Path) -> None:
    """Kill every process whose working directory is under *folder*."""
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal():
            with contextlib.suppress(OSError):
                if os.readlink(entry / "cwd").startswith(str(folder)):
                    os.kill(int(entry.name), signal.SIGKILL)


def _say(what: str) -> Callable[[int, int], None]:
    return lambda done, total: print(f"{what}: {done} of {total}", file=sys.stderr)


def as_text(result: dict[str, Any]) -> str:
    start, restart = result["start"], result["restart"]
    return "\n".join(
        [
            f"VM start to ready    {start['seconds']:.3f} s, bare QEMU {start['bare_seconds']:.3f} s: "
            f"{start['ratio_to_bare']:.3f}",
            f"list VMs             {result['list_1000_ms']:.1f} ms",
            f"node memory          {result['node_mib_per_vm']:.3f} MiB per running VM",
            f"node restarts        {restart['restarts']} with {restart['vms']} running VMs, {restart['pids_changed']} changed a VM's PID, {restart['seconds']:.2f} s each",
        ]
    )


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    start = result["start"]
    figure, axis = subplots(1, 1, width=7.0, height=2.2)
    axis.barh(["node", "bare QEMU"], [start["seconds"], start["bare_seconds"]], height=0.6)
    axis.set_xlabel("seconds until the guest is ready")
    save(figure, path, result["environment"])
