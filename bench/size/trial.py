"""One VM that goes through the operations, and the measurement of each of their steps."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Literal

from bench.harness import BenchError, Figures
from bench.lab.netns import run
from bench.nodes.lab_nodes import LabNode
from bench.size import memory, writer
from bench.size.disks import TIMEOUT_SECONDS, Disk
from bench.size.hosts import OTHER_POOL, Hosts, wait
from bench.vm.migration.node_vm import run_task
from novacron.units import MIB
from novacron.vm.storage import qcow2

State = Literal["stopped", "running", "writing"]


class Trial:
    """At first the VM has the snapshot ``empty``, and all its data lies above that."""

    def __init__(
        self,
        hosts: Hosts,
        disk: Disk,
        name: str,
        state: State,
        record: Callable[[str, Figures], None],
    ) -> None:
        self.hosts, self.disk, self.name, self.state = hosts, disk, name, state
        self.node = hosts.home
        self._record = record
        spec = {
            "name": name,
            "memory_bytes": 64 * MIB,
            "disk_bytes": disk.size_bytes,
            "start": False,
        }
        if state == "writing":
            # The BIOS has a virtio disk flush every write, which would time the host's disk.
            spec["disk_bus"] = "scsi"
        self.id = str(run_task(self.node, f"nodes/{self.node.id}/vms", spec)["vm"]["id"])
        # Otherwise the other site would have to grant its network.
        self.task("nics/user", method="DELETE")
        self.task("snapshots", name="empty")
        disk.fill(self.top_file(), writer.WRITING_GUEST if self.writes else writer.IDLE_GUEST)
        self.start()

    @property
    def writes(self) -> bool:
        return self.state == "writing"

    def task(self, path: str, /, *, method: str = "", **request: Any) -> dict[str, Any]:
        body = None if method == "DELETE" else request
        return run_task(self.node, f"vms/{self.id}/{path}", body, method=method)

    def show(self) -> Any:
        return self.node.request(f"vms/{self.id}")

    def start(self) -> None:
        if self.state != "stopped":
            self.task("start")

    def stop(self) -> None:
        if self.state != "stopped":
            if self.writes:
                self.node.request(f"vms/{self.id}/pause", {})  # It flushes the disk.
            self.task("stop", force=True)

    def files(self, node: LabNode | None = None, vm_id: str = "") -> set[Path]:
        """Return the files of a VM's disk. *vm_id* may be a pattern."""
        node = node or self.node
        pools = [node.data / "vm/pool"]
        pools += [self.hosts.folder / OTHER_POOL] if node is self.hosts.home else []
        return {one for pool in pools for one in pool.glob(f"machines/{vm_id or self.id}/*.qcow2*")}

    def top_file(self, node: LabNode | None = None, vm_id: str = "") -> Path:
        files = self.files(node, vm_id)
        below = {Path(qcow2.read_header(one).backing).name for one in files}
        tops = [one for one in files if one.name not in below]
        if len(tops) != 1:
            raise BenchError(f"expected one disk, and found {sorted(map(str, tops))}")
        return tops[0]

    def wait_merged(self) -> None:
        """Wait until no task is left, and the disk is one file again."""
        self.hosts.wait_idle()
        wait(f"the merge of {self.name}", lambda: len(self.files()) == 1)

    def _console_logs(self, vm_id: str) -> list[Path]:
        return [node.data / f"vm/run/{vm_id}/console.log" for node in self.hosts.nodes.values()]

    @contextlib.contextmanager
    def measuring(self, step: str, vm_id: str = "", **known: float) -> Iterator[None]:
        """Measure the block: its time and memory, or the pauses of the VM's writing guest."""
        if self.writes:
            with writer.watching(self._console_logs(vm_id or self.id)) as marks:
                yield
            self._record(step, {"pause_ms": marks.longest_pause_seconds * 1000})
            return
        nodes = self.hosts.nodes
        with memory.sampling({node.pid: node.data for node in nodes.values()}) as peaks:
            began = time.monotonic()
            yield
            seconds = time.monotonic() - began
        peak_mib = {f"{name}_mib": peaks.mib[node.pid] for name, node in nodes.items()}
        self._record(step, {"seconds": seconds, **peak_mib, **known})

    def flush(self) -> None:
        """Flush what the benchmark has written, so that no operation pays for it."""
        run(["sync", "-f", str(self.hosts.folder)], timeout=TIMEOUT_SECONDS)

    def verify(self, what: str) -> None:
        self.disk.verify(self.top_file(), what)

    def verify_and_delete(self, vm_id: str, what: str) -> None:
        """Compare another VM's disk with what this one has."""
        self.disk.verify(self.top_file(vm_id=vm_id), what)
        self._delete(vm_id)

    def _delete(self, vm_id: str) -> None:
        run_task(self.node, f"vms/{vm_id}?force=true&trash=false", None, method="DELETE")

    def finish(self) -> None:
        """Check that the guest has lost no write, and delete the VM."""
        if self.writes:
            marks = Path(self.show()["console_log"]).read_bytes().count(writer.MARK)
            self.stop()
            self.disk.verify_writes(self.top_file(), marks)
        self._delete(self.id)
        for node in self.hosts.nodes.values():
            for entry in node.request("trash")["entries"]:
                run_task(node, f"trash/{entry['id']}", None, method="DELETE")
