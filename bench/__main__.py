"""Run a benchmark, then print and plot its results: ``python -m bench SUBJECT``."""

from __future__ import annotations

import argparse
import importlib
import json
import signal
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

SUBJECTS = {
    "boot": "node boot time to READY and to the first list of VMs, compared with import time alone",
    "parallel": "speed-up of each boot schedule, compared with the dependency graph's limit",
    "stress": "boot engine overhead with many components",
    "cluster": "three nodes sharing PostgreSQL and Redis, while each of these is killed",
    "failover": "three nodes during a fail-over between two PostgreSQL servers",
    "amst": "AMST memory-to-memory throughput over loopback, compared with iperf3",
    "amst-files": "AMST file-to-file throughput, compared with GridFTP, rsync and cp",
    "amst-wan": "AMST over emulated WAN paths: adaptive versus fixed stream counts",
    "api": "REST, gRPC and event performance, compared with the bare libraries",
    "page": "the web page in Chromium: its list of 1,000 VMs, compared with one of 50",
    "compare": "boot time and API calls per second, compared with a checkout of another commit",
    "database": "database component performance, compared with the bare driver",
    "cache": "cache performance: memory hits, Redis versus the bare driver, invalidations",
    "state": "cluster state performance, compared with a bare etcd client and Serf",
    "hde": "adaptive encoding versus each fixed codec and zstd --adapt, by data and link",
    "vm": "VM start time versus bare QEMU, listing many VMs, node restarts with running VMs",
    "guest": "a guest's disk and network speed, compared with a bare QEMU with Proxmox's settings",
    "create": "CPU time to create a VM in a cluster of 1,000 VMs versus an empty cluster",
    "pool": "time to create a VM in an LVM pool with 1,000 volumes versus 10",
    "fleet": "50 nodes versus three, and one node under the load of 100 hosts with 10,000 VMs",
    "faults": "CPU time of a fault in the simulated cluster, compared with one in a real cluster",
    "migrate": "live migration between two nodes, compared with QEMU's built-in methods",
    "drain": "a drain of ten guests, compared with the same migrations one after another",
    "backup": "full and incremental backups and restores, compared with restic alone",
    "site": "copies at a second site over a WAN, compared with rsync and QEMU's mirror",
    "size": "each disk operation on the same data in 8 TiB versus 8 GiB: time, pauses, memory",
    "import": "imports of images and of a running VM, compared with qemu-img convert and a reboot",
    "network": "guest networks: throughput against a bare overlay, migrations, a dead gateway",
    "place": "VM placement: hosts needed, compared with first-fit, best-fit and an oracle",
    "balance": "balancing by load on a real trace, versus none and versus reacting to each sample",
    "acp": "queueing, goodput and fairness at a bottleneck, congestion prevention on and off",
    "pba": "bandwidth prediction on recorded links, versus AR(10), RLS, EWMA and the last value",
}
MODULES = {
    "boot": "boot.ready",
    "parallel": "boot.parallel",
    "stress": "boot.stress",
    "compare": "boot.compare",
    "cluster": "backends.cluster",
    "failover": "backends.failover",
    "database": "backends.database",
    "cache": "backends.cache",
    "amst": "amst.loopback",
    "amst-files": "amst.files",
    "amst-wan": "amst.wan",
    "api": "api.calls",
    "page": "api.page_lists",
    "state": "state.throughput",
    "hde": "hde.adaptive",
    "acp": "acp.bottleneck",
    "pba": "pba.accuracy",
    "vm": "vm.lifecycle",
    "guest": "vm.guest_io",
    "create": "vm.create",
    "pool": "vm.pool",
    "fleet": "fleet.subject",
    "faults": "faults.subject",
    "migrate": "vm.migration.subject",
    "drain": "vm.drain",
    "backup": "vm.backup",
    "site": "sites.subject",
    "size": "size.subject",
    "import": "vm.image_import",
    "network": "network.subject",
    "place": "vm.place",
    "balance": "vm.balance",
}


def _import_subject(subject: str) -> ModuleType:
    return importlib.import_module(f"bench.{MODULES[subject]}")


def build_parser() -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(
        prog="python -m bench", description="Measure NovaCron.", allow_abbrev=False
    )
    subjects = result.add_subparsers(dest="subject", required=True, metavar="SUBJECT")
    for name, summary in SUBJECTS.items():
        module = _import_subject(name)
        subject = subjects.add_parser(
            name,
            help=summary,
            description=module.__doc__,
            formatter_class=argparse.RawDescriptionHelpFormatter,
            allow_abbrev=False,
        )
        subject.add_argument("--json", action="store_true", help="print only the JSON result")
        subject.add_argument(
            "--plot", metavar="FILE", type=Path, help="plot the result (.png or .svg)"
        )
        subject.add_argument(
            "--save", metavar="FILE", type=Path, help="also write the JSON result to FILE"
        )
        module.add_arguments(subject)
    return result


def main(arguments: list[str] | None = None) -> int:
    args = build_parser().parse_args(arguments)
    module = _import_subject(args.subject)
    from bench.harness import BenchError, describe_environment

    try:
        result: dict[str, Any] = module.measure(args)
    except BenchError as exc:
        sys.stderr.write(f"bench {args.subject}: {exc}\n")
        return 1
    result["environment"] = describe_environment()
    text = json.dumps(result, indent=2)
    if args.save is not None:
        args.save.write_text(text + "\n")
    print(text if args.json else module.as_text(result))
    if args.plot is not None:
        module.plot(result, args.plot)
    return 0


if __name__ == "__main__":
    # Exit through SystemExit on SIGTERM, so that child processes and temporary files (gigabytes in
    # shared memory) are cleaned up.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    sys.exit(main())
