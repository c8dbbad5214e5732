"""VM placement: hosts in use when a real trace is replayed on identical hosts.

The baselines share no code with the product. The oracle knows each VM's lifetime and bounds what a
learned score can gain; the shuffled control assigns the same lifetimes to the wrong VMs. Survival
curves are evaluated on held-out VMs and a held-out period.

Replays three samples of an Azure trace (bench/data/azure_v1_vm) on 1,200 hosts with 40 CPUs and 256
GB, and averages the hosts in use over the second half. Survival curves are learned outside the
sample, as known when counting begins. Other traces use the shipped curves, which `--ship
novacron/ml/shipped` writes.

`to_first_fit` and `to_best_fit` compare with independent baselines. The controls are `unlearned`
(no model), `shuffled_labels` (age alone), `noisy` (a fifth of lifetimes wrong tenfold), `oracle`
(true lifetimes) and `shuffled` (other VMs' lifetimes). `decisions_per_second` uses CPU time and
excludes refreshing the curves.
"""

from __future__ import annotations

import argparse
import heapq
import json
import random
import time
from collections.abc import Callable, Sequence
from functools import cache
from math import inf
from pathlib import Path
from typing import Any, Protocol

import numpy

from bench.harness import BenchError, percentile, print_progress
from bench.vm.trace import INCLUDED, Vm, read, sample
from novacron.ml.registry import ModelRegistry, weights_sha256
from novacron.ml.weights import pack, unpack
from novacron.placement.core import Column, Fleet
from novacron.placement.hosts import CPUS, MEMORY, Host, Need
from novacron.placement.lifetimes import HostEmptyForecast, SurvivalCurves, VmLifetimes, kind_of

HOST_CPUS, HOST_MEMORY_GB = 40.0, 256.0
STEP_SECONDS = 300.0
"""Interval between host counts: the time resolution of the trace."""
WARM_UP_FRACTION = 0.5
"""The part of the trace during which the hosts fill and nothing is counted."""
EXTENSION_SECONDS = [hours * 3600.0 for hours in (0, 0.5, 1, 2, 4, 8, 16, 24, 48, 96)]
"""Bucket bounds for how much longer one more VM keeps a host in use."""
CONTROLS = ("unlearned", "oracle", "shuffled", "shuffled_labels", "noisy")
PLACERS = ("default", "first_fit", "best_fit", *CONTROLS)


class Placer(Protocol):
    def place(self, vm: int) -> int | None:
        """Place VM number *vm* and return its host, or None if no host has room."""
        ...

    def remove(self, vm: int, host: int) -> None: ...

    def advance_to(self, now: float) -> None:
        """Advance the simulated time to *now*."""
        return


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--trace",
        type=Path,
        default=INCLUDED,
        metavar="FILE",
        help="VM size trace in the format of bench/data/azure_v1_vm (default: the included trace)",
    )
    parser.add_argument(
        "--hosts", type=int, default=1200, help="number of hosts (default: %(default)s)"
    )
    parser.add_argument(
        "--samples", type=int, default=3, help="random samples of the trace (default: %(default)s)"
    )
    parser.add_argument(
        "--share",
        type=float,
        default=0.25,
        help="fraction of the trace in each sample (default: %(default)s)",
    )
    parser.add_argument(
        "--ship",
        type=Path,
        metavar="DIR",
        help="write survival curves fitted on the whole included trace to DIR, with these results in the model card",
    )


def measure(args: argparse.Namespace) -> dict[str, Any]:
    if args.hosts < 1 or args.samples < 1 or not 0 < args.share <= 1:
        raise BenchError("--hosts and --samples must be at least 1, --share between 0 and 1")
    batches = read(args.trace)
    # The shipped curves were trained on the included trace, so detect it by content, not by name.
    included = batches if args.trace == INCLUDED else read(INCLUDED)
    everything = [vm for batch in included for vm in batch]
    seen = batches == included
    rows = []
    for seed in range(1, args.samples + 1):
        vms = sample(batches, args.share, seed)
        if not vms:
            raise BenchError("the sample contains no VMs: increase --share")
        if seen:
            judging = set(map(id, vms))
            others = [vm for batch in batches for vm in batch if id(vm) not in judging]
            began, end = vms[0].created, vms[-1].created
            lives = observed_lifetimes(others or vms, began + WARM_UP_FRACTION * (end - began))
            curves = SurvivalCurves.fit(lives)
        else:
            lives = observed_lifetimes(everything, everything[-1].created)
            curves = unpack("lifetimes", ModelRegistry(Path(), "lifetimes").weights("shipped"))
        rows.append(_compare_placers(vms, args.hosts, seed, curves, lives))

    def ratio(one: str, other: str) -> float:
        """Return the ratio of two placers' host counts, summed over all samples."""
        hosts: list[float] = [sum(row[name]["hosts"] for row in rows) for name in (one, other)]
        return round(hosts[0] / hosts[1], 4)

    figures = {
        "to_first_fit": ratio("default", "first_fit"),
        "to_best_fit": ratio("default", "best_fit"),
        **{f"{name}_to_first_fit": ratio(name, "first_fit") for name in CONTROLS},
    }
    if args.ship:
        _write_model(args.ship, everything, figures)
    return {
        **figures,
        "curves": "of the first half of the trace" if seen else "as shipped",
        "decisions_per_second": round(
            percentile([row["default"]["decisions_per_second"] for row in rows], 0.5)
        ),
        "hosts": args.hosts,
        "trace": args.trace.name,
        "samples": rows,
    }


def observed_lifetimes(vms: Sequence[Vm], now: float) -> VmLifetimes:
    """Return the lifetimes of *vms* as observed at *now*, censored for VMs still running."""
    return VmLifetimes.from_rows(
        [
            (
                _vm_kind(vm.cpus, vm.memory_gb, vm.rank),
                min(vm.ended, now) - vm.created,
                vm.ended <= now,
            )
            for vm in vms
            if vm.created < now
        ]
    )


@cache
def _vm_kind(cpus: float, memory_gb: float, rank: int) -> int:
    return kind_of(cpus, memory_gb * 2**30, rank)


def _write_model(directory: Path, vms: Sequence[Vm], figures: dict[str, float]) -> None:
    weights = pack(SurvivalCurves.fit(observed_lifetimes(vms, vms[-1].created)))
    card = {
        "data": f"{len(vms)} machines of 3.5 days of the Azure Public Dataset V1 (Cortez et al., SOSP 2017)",
        "licence": "the data: CC BY 4.0, https://github.com/Azure/AzurePublicDataset",
        "date": time.strftime("%Y-%m-%d"),
        "method": "python -m bench place: hosts in use, on machines and days held out from the curves",
        "figures": figures,
        "sha256": weights_sha256(weights),
    }
    (directory / "lifetimes.npz").write_bytes(weights)
    (directory / "lifetimes.json").write_text(json.dumps(card, indent=2) + "\n")


def _compare_placers(
    vms: Sequence[Vm], hosts: int, seed: int, curves: SurvivalCurves, learned: VmLifetimes
) -> dict[str, Any]:
    """Replay the same VMs with every placer."""
    lives = [vm.ended - vm.created for vm in vms]
    random.Random(seed).shuffle(lives)
    wrong = [vm.created + life for vm, life in zip(vms, lives, strict=True)]
    rng = numpy.random.default_rng(seed)
    mixed = learned._replace(kinds=rng.permutation(learned.kinds))
    errors = rng.choice([0.1, 1, 10], len(learned.seconds), p=[0.1, 0.8, 0.1])
    noisy = learned._replace(seconds=learned.seconds * errors)
    placers: dict[str, Callable[[], Placer]] = {
        "default": lambda: LearnedPlacer(vms, hosts, curves),
        "shuffled_labels": lambda: LearnedPlacer(vms, hosts, SurvivalCurves.fit(mixed)),
        "noisy": lambda: LearnedPlacer(vms, hosts, SurvivalCurves.fit(noisy)),
        "unlearned": lambda: DefaultPlacer(vms, hosts),
        "first_fit": lambda: Baseline(vms, hosts, _first_fit),
        "best_fit": lambda: Baseline(vms, hosts, _best_fit),
        "oracle": lambda: OraclePlacer(vms, hosts, [vm.ended for vm in vms]),
        "shuffled": lambda: OraclePlacer(vms, hosts, wrong),
    }
    row: dict[str, Any] = {"vms": len(vms)}
    for name, make in placers.items():
        print_progress(f"sample {seed}: {name}\n")
        row[name] = replay(vms, make(), hosts)
    return row


def replay(vms: Sequence[Vm], placer: Placer, hosts: int) -> dict[str, float]:
    """Replay *vms* and return the mean hosts in use, VMs refused and decisions per second."""
    on = [0] * hosts
    active = refused = 0
    leaving: list[tuple[float, int, int]] = []
    counted = []
    deciding = 0.0
    began, end = vms[0].created, vms[-1].created
    now = began
    for number, vm in enumerate(vms):
        while now < vm.created:
            if now >= began + WARM_UP_FRACTION * (end - began):
                counted.append(active)
            now += STEP_SECONDS
            while leaving and leaving[0][0] <= now:
                _, gone, host = heapq.heappop(leaving)
                placer.remove(gone, host)
                on[host] -= 1
                active -= on[host] == 0
            placer.advance_to(now)
        start = time.thread_time()
        chosen = placer.place(number)
        deciding += time.thread_time() - start
        if chosen is None:
            refused += 1
            continue
        active += on[chosen] == 0
        on[chosen] += 1
        if vm.ended < inf:
            heapq.heappush(leaving, (vm.ended, number, chosen))
    return {
        "hosts": round(sum(counted) / max(1, len(counted)), 2),
        "refused": refused,
        "decisions_per_second": round(len(vms) / deciding),
    }


class DefaultPlacer(Placer):
    """NovaCron's placement without a lifetime model."""

    def __init__(self, vms: Sequence[Vm], hosts: int, **options: Any) -> None:
        free = {CPUS: HOST_CPUS, MEMORY: HOST_MEMORY_GB}
        self.fleet = Fleet(
            [
                Host(str(index), str(index), HOST_CPUS, HOST_MEMORY_GB, free)
                for index in range(hosts)
            ],
            **options,
        )
        self._needs = [
            Need(str(number), {CPUS: vm.cpus, MEMORY: vm.memory_gb})
            for number, vm in enumerate(vms)
        ]

    def place(self, vm: int) -> int | None:
        host = self.fleet.choose(self._needs[vm])
        if host is not None:
            self.fleet.add_vm(self._needs[vm], host)
        return host

    def remove(self, vm: int, host: int) -> None:
        self.fleet.remove_vm(self._needs[vm], host)


class LearnedPlacer(DefaultPlacer):
    """NovaCron's placement with survival curves."""

    def __init__(self, vms: Sequence[Vm], hosts: int, curves: SurvivalCurves) -> None:
        super().__init__(vms, hosts)
        kinds = [_vm_kind(vm.cpus, vm.memory_gb, vm.rank) for vm in vms]
        self._needs = [
            need._replace(life=(kind, 0.0)) for need, kind in zip(self._needs, kinds, strict=True)
        ]
        self._curves = curves
        self._kinds = numpy.array(kinds)
        self._created = numpy.array([vm.created for vm in vms])
        self._places = numpy.full(len(vms), -1)
        self.advance_to(vms[0].created)

    def place(self, vm: int) -> int | None:
        host = super().place(vm)
        if host is not None:
            self._places[vm] = host
        return host

    def remove(self, vm: int, host: int) -> None:
        super().remove(vm, host)
        self._places[vm] = -1

    def advance_to(self, now: float) -> None:
        on = numpy.flatnonzero(self._places >= 0)
        self.fleet.outlook = HostEmptyForecast(
            self._curves,
            len(self.fleet.hosts),
            self._kinds[on],
            now - self._created[on],
            self._places[on],
        )


class OraclePlacer(DefaultPlacer):
    """Knows when VMs end, and ranks hosts first by how much longer they would stay in use."""

    def __init__(self, vms: Sequence[Vm], hosts: int, ends: Sequence[float]) -> None:
        super().__init__(vms, hosts, terms={"extension": self._extension_score})
        self._vms = vms
        self._ends = ends
        self._vms_by_host: list[set[int]] = [set() for _ in range(hosts)]
        self._until = numpy.zeros(hosts)

    def place(self, vm: int) -> int | None:
        chosen = super().place(vm)
        if chosen is not None:
            self._vms_by_host[chosen].add(vm)
            self._until[chosen] = max(self._until[chosen], self._ends[vm])
        return chosen

    def remove(self, vm: int, host: int) -> None:
        super().remove(vm, host)
        self._vms_by_host[host].discard(vm)
        self._until[host] = max((self._ends[one] for one in self._vms_by_host[host]), default=0.0)

    def _extension_score(self, fleet: Fleet, need: Need) -> Column:
        vm = int(need.name)
        until = numpy.maximum(self._until, self._vms[vm].created)
        with numpy.errstate(invalid="ignore"):
            longer = numpy.nan_to_num(self._ends[vm] - until, nan=0.0)
        found: Column = numpy.searchsorted(EXTENSION_SECONDS, longer)
        return found


class Baseline(Placer):
    """Applies a simple *rule* to the hosts that have room."""

    def __init__(
        self, vms: Sequence[Vm], hosts: int, rule: Callable[[Column, Column], int]
    ) -> None:
        self._vms = vms
        self._rule = rule
        self._cpus = numpy.full(hosts, HOST_CPUS)
        self._memory = numpy.full(hosts, HOST_MEMORY_GB)

    def place(self, vm: int) -> int | None:
        cpus, memory = self._cpus - self._vms[vm].cpus, self._memory - self._vms[vm].memory_gb
        room = (cpus >= 0) & (memory >= 0)
        if not room.any():
            return None
        host = self._rule(room, cpus / HOST_CPUS + memory / HOST_MEMORY_GB)
        self._cpus[host] = cpus[host]
        self._memory[host] = memory[host]
        return host

    def remove(self, vm: int, host: int) -> None:
        self._cpus[host] += self._vms[vm].cpus
        self._memory[host] += self._vms[vm].memory_gb


def _first_fit(room: Column, left: Column) -> int:
    return int(room.argmax())


def _best_fit(room: Column, left: Column) -> int:
    return int(numpy.where(room, left, inf).argmin())


def as_text(result: dict[str, Any]) -> str:
    lines = [
        f"{result['trace']} on {result['hosts']} hosts: mean hosts in use; curves {result['curves']}",
        "",
        f"{'VMs':>9}" + "".join(f"  {name}" for name in PLACERS),
    ]
    lines += [
        f"{row['vms']:>9}"
        + "".join(f"{row[name]['hosts']:>{len(name) + 2}.1f}" for name in PLACERS)
        for row in result["samples"]
    ]
    lines += [
        "",
        f"default / first-fit  {result['to_first_fit']:.4f}",
        f"default / best-fit   {result['to_best_fit']:.4f}",
        *(f"{name + ' / first-fit':<20} {result[name + '_to_first_fit']:.4f}" for name in CONTROLS),
        f"{result['decisions_per_second']} decisions per second",
    ]
    return "\n".join(lines)


def plot(result: dict[str, Any], path: Path) -> None:
    from bench.plotting import save, subplots

    figure, axes = subplots(1, 1, width=10.0, height=3.0)
    means = [sum(row[name]["hosts"] for row in result["samples"]) for name in PLACERS]
    axes.bar(PLACERS, [mean / len(result["samples"]) for mean in means], color="#2f6fab")
    axes.set_ylabel("hosts in use")
    save(figure, path, result["environment"])
