"""Shell lines with which the small guest keeps four characters in its TPM's non-volatile memory."""

import trio

from novacron.vm.devices.tpm import Tpm
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.qemu_host import shell
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

_OWNER, _INDEX = "40000001", "01500016"
_EMPTY_PASSWORD = "00000009 40000009 0000 00 0000"


def _command(body: str) -> str:
    data = bytes.fromhex(body)
    packet = b"\x80\x02" + (len(data) + 6).to_bytes(4, "big") + data
    octal = "".join(f"\\{byte:03o}" for byte in packet)
    # The driver takes a command in one write, and responds on the same descriptor.
    exchange = "(dd if=/tmp/command >&3; dd count=1 <&3) 3<>/dev/tpm0 2>/dev/null"
    return f"printf '{octal}' >/tmp/command; {exchange}"


READ = (
    _command(f"0000014e {_OWNER} {_INDEX} {_EMPTY_PASSWORD} 0004 0000")
    + " | tail -c +17 | head -c 4"
)


def store(word: str) -> str:
    """TPM2_NV_DefineSpace, which fails harmlessly the second time, TPM2_NV_Write, and READ."""
    define = f"0000012a {_OWNER} {_EMPTY_PASSWORD} 0000 000e {_INDEX} 000b 00020002 0000 0004"
    write = f"00000137 {_OWNER} {_INDEX} {_EMPTY_PASSWORD} 0004 {word.encode().hex()} 0000"
    return f"{_command(define)} >/dev/null; {_command(write)} >/dev/null; {READ}"


async def in_pool(parts, name="db") -> bytes:
    """The VM's TPM state in its pool, where swtpm keeps stored values unencrypted."""
    vm = vm_named(parts.inventory, name)
    async with parts.pools.working_copies.lock(vm.id):
        return await driver_for(parts.pools, vm.pool).read_file(Tpm().state_file(vm).file)


async def store_and_wait(parts, word: str, name="db") -> None:
    """Have the guest store *word*, and wait until that is in the pool."""
    assert await shell(parts, store(word), name) == word
    with trio.fail_after(DEADLINE):
        while word.encode() not in await in_pool(parts, name):
            await trio.sleep(0.05)
