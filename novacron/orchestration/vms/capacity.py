"""What this host can still take, and the cordon that stops it from taking more."""

from __future__ import annotations

from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.orchestration.host import Host


class HostCapacity:
    def __init__(self, host: Host) -> None:
        self._host = host

    async def view(self) -> JsonObject:
        """Return this host's total and committed capacity, and its QEMU version."""
        hypervisor = self._host.hypervisor
        found = self._host.admission.view(self._host.power.running())
        try:
            facts = await hypervisor.probe_host()
        except NovaCronError as exc:
            found["qemu"] = {"version": None, "path": None, "accelerator": None, "why": str(exc)}
        else:
            found["qemu"] = {
                "version": facts.qemu.text,
                "path": facts.qemu.path,
                "accelerator": facts.accelerator.name,
                "why": "; ".join(filter(None, (facts.accelerator.why, hypervisor.cpu.problem))),
            }
        return found

    async def cordon(self, reason: str, until: float | None = None) -> JsonObject:
        """Stop accepting new VMs, optionally *until* a time in seconds since the epoch."""
        await self._host.admission.cordon(reason, until)
        self._host.events.publish("node", "", "", cordoned=True, reason=reason)
        return await self.view()

    async def uncordon(self) -> JsonObject:
        await self._host.admission.uncordon()
        self._host.events.publish("node", "", "", cordoned=False, reason="")
        return await self.view()
