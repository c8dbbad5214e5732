"""Lab kernels as whole hosts, with systemd, and the switches between them.

Each has four NICs: one to the test, one on the LAN, and one on each of two storage fabrics. All
switches are in one network namespace, from which nothing leads out.
"""

from __future__ import annotations

import contextlib
import lzma
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.lab.netns import Lab, LabError, Namespace, run
from tests.lab.machine.command import CPU_MODEL, SLOW_CLOCK, Laboratory

CONTROL, LAN, FABRICS = "control", "lan", ("fabric0", "fabric1")
_SUBNETS = {CONTROL: "198.18.0", LAN: "192.0.2", FABRICS[0]: "198.18.1", FABRICS[1]: "198.18.2"}
"""In the order of the NICs, to which the script ``install`` gives these addresses."""
_SHELL_PORT = 23
_BOOT_MODULES = ("virtio_pci", "9pnet_virtio", "9p", "overlay")
_EXPORT = "local,security_model=none,multidevs=remap"
COMMAND_SECONDS = 900.0
"""Only against what hangs."""


def build_switches(lab: Lab) -> Namespace:
    switches = lab.namespace("switches")
    switches.configure(
        *(f"link add {name} up type bridge" for name in _SUBNETS),
        f"address add {_SUBNETS[CONTROL]}.1/24 dev {CONTROL}",
    )
    return switches


def build_initrd(laboratory: Laboratory, folder: Path) -> Path:
    tree, initrd = folder / "initrd.d", folder / "initrd"
    for name in "bin", "modules":
        (tree / name).mkdir(parents=True)
    shutil.copy("/bin/busybox", tree / "bin")
    shutil.copy(Path(__file__).with_name("init"), tree)
    where = "-d", str(laboratory.modules.parents[2]), "-S", laboratory.version
    needed = run(["modprobe", *where, "--show-depends", "-a", *_BOOT_MODULES]).splitlines()
    files = dict.fromkeys(Path(line.split()[1]) for line in needed if line.startswith("insmod"))
    for number, file in enumerate(files):
        code = lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()
        (tree / f"modules/{number:02}.ko").write_bytes(code)
    run(["sh", "-c", 'cd "$0" && find . | busybox cpio -o -H newc >"$1"', str(tree), str(initrd)])
    return initrd


def compile_bytecode(laboratory: Laboratory) -> None:
    """Here a module compiles in a hundredth of the time."""
    run([sys.executable, "-m", "compileall", "-q", str(laboratory.checkout / "novacron")])


def shared_folder(folder: Path) -> list[str]:
    """Hardware through which a host can mount *folder*, by the 9p tag "share"."""
    return ["-virtfs", f"{_EXPORT},path={folder},mount_tag=share"]


class Kernel:
    """A host whose addresses all end in *number*."""

    def __init__(self, switches: Namespace, name: str, number: int) -> None:
        self.switches, self.name, self._number = switches, name, number

    def address(self, network: str) -> str:
        return f"{_SUBNETS[network]}.{self._number}"

    def _port(self, network: str) -> str:
        return f"{network}-{self._number}"

    def boot(
        self, laboratory: Laboratory, initrd: Path, console: Path, hardware: Sequence[str]
    ) -> None:
        """Do not wait. *hardware* is further options of QEMU."""
        append = (
            f"console=ttyS0 quiet oops=panic panic=-1 mitigations=off cryptomgr.notests "
            f"norandmaps iomem=relaxed net.ifnames=0 ipv6.disable_ipv6=1 {SLOW_CLOCK} "
            f"lab_checkout={laboratory.checkout} lab_name={self.name} lab_number={self._number}"
        )
        # With one vCPU, the emulator needs no memory barriers.
        command = [
            *("qemu-system-x86_64", "-nodefaults", "-no-reboot", "-display", "none"),
            *("-accel", "tcg", "-cpu", CPU_MODEL, "-smp", "1", "-m", "2G"),
            *("-kernel", str(laboratory.image), "-initrd", str(initrd), "-append", append),
            *("-chardev", f"file,id=console,path={console},append=on"),
            *("-serial", "chardev:console", "-device", "virtio-rng-pci"),
            *("-virtfs", f"{_EXPORT},path=/,mount_tag=host,readonly=on"),
            *hardware,
        ]
        for index, network in enumerate(_SUBNETS):
            port, mac = self._port(network), f"02:00:00:00:{index:02}:{self._number:02}"
            self.switches.configure(f"tuntap add {port} mode tap", f"link set {port} up")
            self.plug(network)
            command += ["-netdev", f"tap,id={network},ifname={port},script=no,downscript=no"]
            command += ["-device", f"virtio-net-pci,netdev={network},mac={mac},romfile="]
        # Hosts reach the test on this network, but not each other.
        self.switches.configure(
            f"link set {self._port(CONTROL)} type bridge_slave isolated on",
            f"route add {self.address(LAN)} via {self.address(CONTROL)}",
        )
        console.unlink(missing_ok=True)
        self.console, self._command = console, command
        self.power_on()

    def power_on(self) -> None:
        """Do not wait. The host has kept nothing but what is on a disk of its hardware."""
        # Linux shares the CPUs among sessions, so in one session all kernels would get one share.
        self._qemu = self.switches.spawn(
            self._command, stdin=subprocess.DEVNULL, start_new_session=True
        )

    def power_off(self) -> None:
        self._qemu.kill()
        self._qemu.wait()

    @property
    def has_power(self) -> bool:
        """A host stays off after a reset too."""
        return self._qemu.poll() is None

    def unplug(self, *networks: str) -> None:
        """At the switch's far side, so the host keeps its carrier and only meets silence."""
        self.switches.configure(*(f"link set {self._port(one)} nomaster" for one in networks))

    def plug(self, *networks: str) -> None:
        self.switches.configure(*(f"link set {self._port(one)} master {one}" for one in networks))

    @contextlib.contextmanager
    def muted(self, network: str) -> Iterator[None]:
        """Drop what the host sends. It still gets the responses to what it has sent before."""
        nft, table = self.switches.command(["nft", "-f", "-"]), f"table bridge mute{self._number}"
        rules = f'type filter hook prerouting priority 0; iifname "{self._port(network)}" drop;'
        run(nft, text=f"{table} {{ chain sent {{ {rules} }}; }}\n")
        try:
            yield
        finally:
            run(nft, text=f"delete {table}\n")

    def is_up(self) -> bool:
        try:
            return self.shell("echo up") == "up\n"
        except OSError:
            return False

    def attempt(self, script: str) -> tuple[int, str]:
        """Run *script* as root until a command fails; return its status and all that it printed."""
        with self.switches.entered():
            connection = socket.create_connection((self.address(CONTROL), _SHELL_PORT), 10)
        with connection, connection.makefile(errors="replace") as output:
            connection.settimeout(COMMAND_SECONDS)
            line = f"sh -ec {shlex.quote(script)} </dev/null 2>&1; printf '\\n%s' $?; exit\n"
            connection.sendall(line.encode())
            text, _, status = output.read().rpartition("\n")
        return int(status), text

    def shell(self, script: str) -> str:
        """Like :meth:`attempt`, but raise LabError if the script fails."""
        status, text = self.attempt(script)
        if status:
            raise LabError(f"{self.name}: {script}\nended with {status}:\n{text}")
        return text
