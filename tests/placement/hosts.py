"""Hosts and machines, by what a test says of them."""

from novacron.placement.core import Fleet
from novacron.placement.hosts import CPUS, MEMORY, Host, Need
from novacron.placement.load import Load
from novacron.placement.moves import AUTOMATIC, Placed
from novacron.placement.planner import Planner
from novacron.units import GIB


def host(name, cpus=8, memory=16, *, promised=(0, 0), limit=8, **fields):
    """*promised*: processors and GiB that are given away; *limit*: how often a processor may be."""
    free = {CPUS: cpus * limit - promised[0], MEMORY: (memory - promised[1]) * GIB}
    free |= fields.pop("free", {})
    used = {"used_cpus": promised[0], "used_memory": promised[1] * GIB}
    return Host(f"id-{name}", name, cpus, memory * GIB, free, **used | fields)


def need(name="db", cpus=1, memory=1, **fields):
    amounts = {CPUS: cpus, MEMORY: memory * GIB} | fields.pop("amounts", {})
    return Need(name, amounts, **fields)


def measured(name, other=0.0, **fields):
    """A host that reports its load, of which *other* is no VM's."""
    return host(name, load=Load(other), **fields)


def running(name, on, uses=None, *, cpus=4, memory=1, rules=None, **fields):
    """A VM on the host with index *on*, which has used *uses* CPUs for a day."""
    load = Load(uses, 0, 86400) if isinstance(uses, int | float) else uses
    return Placed(need(name, cpus, memory, load=load, **rules or {}), on, **fields)


def filled(hosts, vms, **options):
    fleet = Fleet(hosts, **options)
    for vm in vms:
        fleet.add_vm(vm.need, vm.host)
    return fleet


def planner_for(hosts, vms, policy=AUTOMATIC, **options):
    return Planner(filled(hosts, vms, **options), vms, policy)


def steps_of(planner, without=()):
    steps = []
    while step := planner.next_step(without):
        planner.apply(step)
        steps.append(step)
    return steps


def moves(hosts, vms, policy=AUTOMATIC, without=(), **options):
    """The whole plan, as names of VMs and of their destinations."""
    steps = steps_of(planner_for(hosts, vms, policy, **options), without)
    return [(step.placed.need.name, hosts[step.to].name) for step in steps]
