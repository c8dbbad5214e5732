"""What this host can still take, and the cordon that stops it from taking more."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host

if TYPE_CHECKING:
    from novacron import responses


class HostCapacity:
    def __init__(self, host: Host) -> None:
        self._host = host

    async def view(self) -> responses.Capacity:
        """Return this host's total and committed capacity, and its QEMU version."""
        hypervisor = self._host.hypervisor
        committed = self._host.admission.view(self._host.power.running())
        qemu: responses.Qemu
        try:
            facts = await hypervisor.probe_host()
        except NovaCronError as exc:
            qemu = {"version": None, "path": None, "accelerator": None, "why": str(exc)}
        else:
            qemu = {
                "version": facts.qemu.text,
                "path": facts.qemu.path,
                "accelerator": facts.accelerator.name,
                "why": "; ".join(filter(None, (facts.accelerator.why, hypervisor.cpu.problem))),
            }
        return cast("responses.Capacity", {**committed, "qemu": qemu})

    async def cordon(self, reason: str, until: float | None = None) -> responses.Capacity:
        """Stop accepting new VMs, optionally *until* a time in seconds since the epoch."""
        await self._host.admission.cordon.set(reason, until)
        self._host.events.publish("node", "", "", cordoned=True, reason=reason)
        return await self.view()

    async def uncordon(self) -> responses.Capacity:
        await self._host.admission.cordon.lift()
        self._host.events.publish("node", "", "", cordoned=False, reason="")
        return await self.view()
