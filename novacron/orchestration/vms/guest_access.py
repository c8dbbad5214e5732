"""Access to a guest: its agent, its serial console, its screen and its TCP ports."""

from __future__ import annotations

from base64 import b64decode, b64encode
from pathlib import Path

import trio

from novacron.component import JsonObject
from novacron.orchestration.requests import Execute, ReadLog
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.power import Power
from novacron.unix_sockets import connect
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.command_line import CONSOLE, CONSOLE_LOG, SCREEN
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Vm


class GuestAccess:
    """Connects callers to the guests of this node."""

    def __init__(self, inventory: Inventory, hypervisor: Hypervisor, power: Power) -> None:
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._power = power

    async def execute(self, wanted: Execute) -> JsonObject:
        """Run a program in the guest."""
        machine, guest = self._running(wanted.vm)
        if guest.state == "paused":
            raise VmConflictError(
                f"{machine.name} is paused", remedy=f"novacron vm resume {machine.name}"
            )
        given, in_text = wanted.input, wanted.encoding == "text"
        try:
            data = given.encode() if in_text and given is not None else b64decode(given or "")
        except ValueError as exc:
            raise VmInvalidError(
                f"cannot pass the input on to {machine.name}",
                why="it is no base64",
                remedy="encode it, or give it as text",
            ) from exc
        ended = await guest.agent.run(
            wanted.command, None if given is None else data, wanted.timeout
        )
        outputs = {"stdout": ended.stdout, "stderr": ended.stderr}
        return {
            "exit_code": ended.exit_code,
            "truncated": ended.truncated,
            **{
                name: said.decode(errors="replace") if in_text else b64encode(said).decode()
                for name, said in outputs.items()
            },
        }

    async def log(self, wanted: ReadLog) -> JsonObject:
        """The end of what the serial console showed."""
        machine = self._inventory.machine(wanted.vm)
        path = self._hypervisor.directory(machine.id) / CONSOLE_LOG
        return {"text": await trio.to_thread.run_sync(_tail, path, wanted.bytes)}

    async def console(self, reference: str) -> trio.SocketStream:
        """The serial console. QEMU has one client there at a time."""
        _, guest = self._running(reference)
        return await connect(guest.directory / CONSOLE)

    async def screen(self, reference: str) -> trio.SocketStream:
        """The screen, in VNC's protocol."""
        machine, guest = self._running(reference)
        if machine.display != "vnc":
            raise VmConflictError(
                f"{machine.name} has no screen",
                remedy=f"novacron vm edit {machine.name} --display vnc, then restart it",
            )
        return await connect(guest.directory / SCREEN)

    async def port(self, reference: str, port: int) -> trio.SocketStream:
        """A TCP port of the guest."""
        _, guest = self._running(reference)
        return await guest.port(port)

    def _running(self, reference: str) -> tuple[Vm, Guest]:
        vm = self._inventory.machine(reference)
        return vm, self._power.guest_of(vm)


def _tail(path: Path, count: int) -> str:
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - count))
            return file.read(count).decode(errors="replace")
    except FileNotFoundError:
        return ""
    except OSError as exc:
        raise VmUnavailableError("cannot read the console's log", why=exc.strerror or "") from exc
