"""Chooses the CPU of a new or renewed VM from the hosts' reports and the cluster's cap."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.baseline import guaranteed_features, shared_features
from novacron.orchestration.scheduler.records import CPU_CAP, KEY, CpuCap
from novacron.placement.default_cpu import FLAGS_OF_LEVELS, IN_MODEL, NewCpu, is_auto, within_cap
from novacron.placement.processors import AUTO, expand_model, level_of
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.qemu.cpu_flags import FLAGS, usable_flags
from novacron.vm.qemu.cpu_models import flag_values, invalid_cpu_model_error, normalize_model
from novacron.vm.settings import MAX_CPU_MODEL_CHARACTERS
from novacron.vm.versions import SPEED_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses

LOAD_SECONDS: Final = 5.0
_HOST_MODELS: Final = ("host", "max", "base")


def note_on_cpu(name: str) -> str:
    """Return what to tell of a VM for which :meth:`ClusterCpu.choose` was not sure."""
    return (
        "the VM's CPU has fewer flags than its host, because a node or paired site has not "
        f"reported its release; renew it with `novacron vm edit {name} --cpu-model auto` and a restart"
    )


class ClusterCpu:
    def __init__(self, host: Host, context: NodeContext, nodes: NodeServices) -> None:
        self._hypervisor = host.hypervisor
        self._releases = host.admission.releases
        self._cluster = context.cluster
        self._own = nodes.own
        self._neighbours = nodes.neighbours

    async def for_request(self, requested: str | None, neighbours: Sequence[Neighbour]) -> str:
        """Return the CPU model in a form that every node accepts. Raises VmInvalidError.

        ``auto`` is left to the VM's node if that can add the further flags.
        """
        if is_auto(requested) and not _older(neighbours):
            await self._probe()  # Placement reads this host's status next.
            return requested or AUTO
        model, _ = await self._expand(requested, await self._hosts(neighbours))
        return model

    async def choose(self, requested: str | None) -> tuple[NewCpu, bool]:
        """Return the CPU by the last reports, and whether all releases were known.

        The VM's node validates the model. Raises VmInvalidError.
        """
        hosts = await self._hosts(self._neighbours.cached())
        model, shared = await self._expand(requested, hosts)
        if not any(host and host.accelerator == "kvm" for host in hosts):
            return NewCpu(model), True
        if not (is_supported := await self._releases.all_support(SPEED_SPEC_VERSION)):
            return NewCpu(model), is_supported is not None
        flags = usable_flags(model, shared) if is_auto(requested) else ""
        # The operator's only way to the CPU of release 290191266, as before a downgrade.
        is_paravirtual = flag_values(model).get("kvm-pv-unhalt") != "off"
        return NewCpu(model, flags, is_paravirtual), True

    async def _probe(self) -> None:
        with contextlib.suppress(VmUnavailableError):
            await self._hypervisor.probe_host()

    async def _hosts(self, neighbours: Sequence[Neighbour]) -> list[HostStatus | None]:
        await self._probe()
        return [await self._own.status(measures_pools=False), *(one.host for one in neighbours)]

    async def _expand(
        self, requested: str | None, hosts: Sequence[HostStatus | None]
    ) -> tuple[str, frozenset[str]]:
        """Return QEMU's name for a CPU model, and the features that it may have."""
        shared = shared_features(hosts)
        if is_auto(requested) and (cap := await self._cap()):
            vendors = {host.cpu_vendor for host in hosts if host and host.cpu_vendor}
            shared = within_cap(shared, cap.flags, vendors)
        model = expand_model(requested or AUTO, [shared])
        if len(model) > MAX_CPU_MODEL_CHARACTERS:
            raise invalid_cpu_model_error(
                str(requested),
                f"the expanded model is longer than {MAX_CPU_MODEL_CHARACTERS} characters: {model}",
            )
        if requested not in (None, AUTO):
            # The QEMU of another node may know a model that this one does not.
            with contextlib.suppress(VmInvalidError, VmUnavailableError):
                model = normalize_model(model, await self._hypervisor.cpu_models())
        return model, shared

    async def _cap(self) -> CpuCap | None:
        if await self._cluster.load(LOAD_SECONDS) is None:
            return None

        return self._cluster.view(CPU_CAP).get(KEY)

    async def view(self) -> responses.ClusterCpu:
        """Return the default CPU, and what each host has beyond it."""
        neighbours = await self._neighbours.query_changes(only=())
        (cpu, is_sure), cap = await self.choose(None), await self._cap()
        hosts = [one for one in await self._hosts(neighbours) if one and one.has_qemu]
        given = _flags_in(cpu)
        warning = ""
        if not is_sure:
            warning = "a node or paired site has not reported its release"
        elif not cpu.paravirtual and any(host.accelerator == "kvm" for host in hosts):
            warning = "a node or paired site runs an older release"
        return {
            "cpu_model": cpu.cpu_model,
            "level": level_of(cpu.cpu_model),
            "cpu_flags": [*filter(None, cpu.cpu_flags.split(","))],
            "paravirtual": cpu.paravirtual,
            "cap": cap.name if cap else None,
            "nodes": [
                {
                    "name": host.name,
                    "cpu": host.cpu_model,
                    "accelerator": host.accelerator,
                    "unused_flags": sorted(_flags_in(_best_cpu_of(host)) - given),
                }
                for host in sorted(hosts, key=lambda host: host.name.lower())
            ],
            "warning": warning and f"{warning}, so new VMs get no further or paravirtual flags",
        }

    async def set_cap(self, name: str) -> responses.ClusterCpu:
        """Cap the default CPU at *name*, or lift the cap if that is empty. Raises NovaCronError."""

        cap = await self._look_up(name) if name else None
        if cap and (older := _older(await self._neighbours.query_changes(only=()))):
            raise VmUnavailableError(
                "cannot cap the default CPU",
                why=f"the release on {', '.join(older)} would ignore the cap",
                remedy="upgrade all nodes; until then, give each new VM a level with --cpu-model",
            )
        if cap or self._cluster.is_in_cluster:
            await (await self._cluster.start()).update(CPU_CAP, KEY, lambda old: cap)
        return await self.view()

    async def _look_up(self, name: str) -> CpuCap:

        if flags := FLAGS_OF_LEVELS.get(level := name.lower().replace("_", "-")):
            return CpuCap(name=level, flags=tuple(sorted(flags)))
        what = f"cannot cap the default CPU at {name}"
        remedy = "choose x86-64-v2, x86-64-v3, x86-64-v4, or a model that `qemu-system-x86_64 -cpu help` lists, such as EPYC-Rome"
        if level in _HOST_MODELS:
            raise VmInvalidError(what, why="it names no fixed set of flags", remedy=remedy)
        facts = await self._hypervisor.capabilities()
        try:
            model = normalize_model(name, await self._hypervisor.cpu_models())
        except VmInvalidError as exc:
            raise VmInvalidError(what, why=exc.why, remedy=remedy) from exc
        qemu, accelerator = facts.qemu, facts.accelerator.name
        cpu = await self._hypervisor.cpu.probe(qemu, accelerator, qemu.machine_type, model)
        flags = (cpu.features | cpu.unavailable) & (FLAGS | IN_MODEL)
        # It is in QEMU's models only from SandyBridge on, but in all CPUs that run the default one.
        return CpuCap(name=model, flags=tuple(sorted(flags | FLAGS_OF_LEVELS["x86-64-v2"])))


def _older(neighbours: Sequence[Neighbour]) -> list[str]:
    """Return the names of the nodes whose release is known to have neither flags nor a cap."""
    return [
        one.node.name
        for one in neighbours
        if one.state == "older" or (one.host and one.host.spec_version < SPEED_SPEC_VERSION)
    ]


def _best_cpu_of(host: HostStatus) -> NewCpu:
    model = expand_model(AUTO, [offered := guaranteed_features(host)])
    return NewCpu(model, usable_flags(model, offered))


def _flags_in(cpu: NewCpu) -> frozenset[str]:
    parts = f"{cpu.cpu_model},{cpu.cpu_flags}".split(",")
    return (FLAGS | IN_MODEL).intersection(part.removeprefix("+") for part in parts)
