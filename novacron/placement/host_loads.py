"""The predicted CPU loads of a fleet's hosts, as VMs are added and removed."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy
from numpy.typing import NDArray

from novacron.placement.hosts import Host, Need
from novacron.placement.load import PEAK_DEVIATIONS

Column = NDArray[Any]  # one value per host


class HostLoads:
    """Each host's mean load, in CPUs, and its variance. VMs are taken to vary independently."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        sizes = [host.usable_cpus or host.cpus for host in hosts]
        self.cpus = numpy.array([size if size > 0 else math.inf for size in sizes], float)
        self.measured = numpy.array([host.load is not None for host in hosts], bool)
        self.measured &= numpy.isfinite(self.cpus)
        self.any_measured = bool(self.measured.any())
        self.mean = numpy.array([host.load.cpus if host.load else 0.0 for host in hosts], float)
        self.variance = numpy.array(
            [host.load.deviation**2 if host.load else 0.0 for host in hosts], float
        )

    def adjust(self, need: Need, index: int, sign: int) -> None:
        """Add (*sign* 1) or remove (-1) a VM's load on the host with this index."""
        if self.any_measured:
            cpus, deviation, _ = need.expected_load
            self.mean[index] += sign * cpus
            self.variance[index] += sign * deviation**2

    def shares(self, more_cpus: float = 0.0) -> Column:
        """Return each host's mean load with *more_cpus*, as a share of its CPUs."""
        shares: Column = numpy.maximum(self.mean + more_cpus, 0) / self.cpus
        return shares

    def peaks(
        self,
        more_cpus: Column | float = 0.0,
        more_variance: Column | float = 0.0,
        hosts: slice = slice(None),
    ) -> Column:
        """Return the shares of their CPUs that *hosts* would reach in their busier minutes."""
        deviation = numpy.sqrt(numpy.maximum(self.variance[hosts] + more_variance, 0))
        peak = self.mean[hosts] + more_cpus + PEAK_DEVIATIONS * deviation
        shares: Column = numpy.maximum(peak, 0) / self.cpus[hosts]
        return shares

    def peaks_with(self, need: Need) -> Column:
        """Return each host's peak with the VM."""
        cpus, deviation, _ = need.expected_load
        return self.peaks(cpus, deviation**2)
