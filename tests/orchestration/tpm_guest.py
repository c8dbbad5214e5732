"""Shell lines with which the small guest keeps four characters in its TPM's non-volatile memory.

They are kept as the lockout interval. An NV index needs the owner hierarchy, which SeaBIOS disables
until the next boot if the TPM misses one of its timeouts, as it does on a busy machine.
"""

import trio

from novacron.vm.devices.tpm import Tpm
from novacron.vm.storage.drivers import driver_for
from tests.orchestration.qemu_host import shell
from tests.vm_names import vm_named
from tests.waiting import DEADLINE

_LOCKOUT, _LOCKOUT_INTERVAL = "4000000a", "00000210"
_DEVICE = "/sys/bus/acpi/devices/MSFT0101:00"
_EMPTY_PASSWORD = "00000009 40000009 0000 00 0000"


def _command(tag: str, body: str) -> str:
    data = bytes.fromhex(body)
    packet = bytes.fromhex(tag) + (len(data) + 6).to_bytes(4, "big") + data
    octal = "".join(f"\\{byte:03o}" for byte in packet)
    # The driver takes a command in one write, and responds on the same descriptor.
    exchange = "(dd if=/tmp/command >&3 && dd count=1 <&3) 3<>$1 >/tmp/response"
    # Linux gives up on a response after as little as 750 ms, also while it probes the TPM. An
    # error is a response, so only such a timeout repeats the command.
    probe = "echo MSFT0101:00 >/sys/bus/platform/drivers/tpm_tis/bind"
    responded = f"set -- /dev/tpm[0-9] && [ -c $1 ] && {exchange} && [ -s /tmp/response ]"
    pause = f"[ -e {_DEVICE} ] || exit 1; {probe}; sleep 1"
    wait = f"until {responded}; do {pause}; done 2>/dev/null"
    return f"printf '{octal}' >/tmp/command; {wait}"


READ = (
    _command("8001", f"0000017a 00000006 {_LOCKOUT_INTERVAL} 00000001")
    + "; tail -c +24 /tmp/response"
)
"""TPM2_GetCapability."""


def store(word: str) -> str:
    """TPM2_DictionaryAttackParameters, and READ."""
    write = f"0000013a {_LOCKOUT} {_EMPTY_PASSWORD} 00000003 {word.encode().hex()} 000003e8"
    return f"{_command('8002', write)}; {READ}"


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
