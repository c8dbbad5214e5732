"""Real guests: reached, stopped as they like it, and paused while their disk is full."""

from base64 import b64encode

import pytest
import trio

from novacron.orchestration.frame.requests import Execute, OfVm, ReadLog, StopVm
from novacron.vm.errors import VmConflictError, VmInvalidError, VmUnresponsiveError
from tests.orchestration.qemu_host import MIB, boot, create, ended, run, state, until
from tests.prerequisites import tmpfs
from tests.vm_names import id_of
from tests.waiting import DEADLINE


async def test_a_guest_answers_by_agent_console_and_port_and_shuts_down_when_asked(host):
    async with host.running() as parts:
        machine = await boot(parts)
        assert await run(parts, "web", "cat", data="typed") == "typed"
        assert (await run(parts, "web", "hostname")).strip() == "web"
        assert "NovaCron guest ready" in (await parts.access.log(ReadLog(vm="web")))["text"]
        with pytest.raises(VmConflictError, match="cannot run nothing"):
            await parts.access.execute(Execute(vm="web", command=("nothing",)))
        failed = await parts.access.execute(Execute(vm="web", command=("sh", "-c", "exit 7")))
        assert failed["exit_code"] == 7
        content = b64encode(bytes(range(256))).decode()
        copied = Execute(vm="web", command=("cat",), input=content, encoding="base64")
        assert (await parts.access.execute(copied))["stdout"] == content
        await parts.vms.pause(OfVm(vm="web"))
        with pytest.raises(VmConflictError, match="is paused"):
            await parts.access.execute(Execute(vm="web", command=("true",)))
        await parts.vms.resume(OfVm(vm="web"))
        with pytest.raises(VmInvalidError, match=r"kernel is .*initrd"):
            await create(parts, "db", image="kernel")

        guest = parts.power.state(machine.id).guest
        while "default" not in await run(parts, "web", "ip", "route"):  # DHCP follows the agent.
            await trio.sleep(0.1)
        async with await guest.connect_port(80) as stream:
            await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
            assert (await stream.receive_some()).startswith(b"HTTP/1.")
        with pytest.raises(VmUnresponsiveError, match="port 81"):
            await guest.connect_port(81)

        async def guest_memory_bytes():
            # Switched off and on again, QEMU asks the guest at once.
            polling = {"property": "guest-stats-polling-interval", "value": 0}
            await guest.execute("qom-set", {"path": "/machine/peripheral/balloon0", **polling})
            parts.usage._guest_memory.clear()
            await parts.usage.sample_vms()
            await trio.sleep(0.1)
            parts.usage._passes = 0
            await parts.usage.sample_vms()
            [latest] = parts.usage.latest()
            return latest["guest_memory_bytes"]

        with trio.fail_after(DEADLINE):
            while (before := await guest_memory_bytes()) is None:
                pass
            assert MIB < before < 128 * MIB
            await run(parts, "web", "dd", "if=/dev/zero", "of=/tmp/held", "bs=1M", "count=32")
            while await guest_memory_bytes() < before + 24 * MIB:
                pass

        async with await parts.access.console(id_of(parts, "web")) as console:
            await console.send_all(b"echo $((6 * 7))\n")
            said = b""
            while b"\n42" not in said:
                said += await console.receive_some()

        await ended(parts, await parts.commands.stop(StopVm(vm="web"), "test"))
        assert "guest shut down" in state(parts, "web")["last_exit"]
        assert state(parts, "web")["wanted"] == "stopped"


@pytest.mark.slow
async def test_a_machine_whose_disk_is_full_pauses_once_and_goes_on_once(host, small_pool):
    filler = small_pool / "filler"
    filler.write_bytes(b"x" * 148 * MIB)
    async with host.running(pools={"small": str(small_pool)}) as parts:
        await boot(parts, pool="small", disk_bytes=200 * MIB)
        write = Execute(
            vm="web",
            command=("sh", "-c", "tr '\\0' x </dev/zero | head -c 24000000 >/dev/vda; sync"),
            timeout=0.5,
        )
        with pytest.raises(VmUnresponsiveError):
            await parts.access.execute(write)
        await until(lambda: state(parts, "web")["state"] == "paused")
        assert state(parts, "web")["why"].startswith("no space left for disk root in pool ")
        filler.unlink()
        await until(lambda: state(parts, "web")["state"] == "running")
        await run(parts, "web", "sync")
        told = (await parts.events.read(0, kind="vm"))["events"]
        states = [event["data"]["state"] for event in told if "state" in event["data"]]
        assert states.count("paused") == 1


@pytest.fixture
def small_pool(tmp_path):
    """A file system of its own with 160 MiB."""
    with tmpfs(tmp_path / "small", "160m") as place:
        yield place
