"""A VM in which Debian's fio and stressapptest check its disk and memory, on two real nodes.

A program's exit status is its verdict. Every pass of fio writes another pattern, so a block whose
last write was lost fails as a garbled one does.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from guest.build import APPEND
from guest.judges import build_judges
from novacron.system import exits
from novacron.units import MIB
from tests.trials.site import PATIENCE, Host, Site, open_site
from tests.vm.backups.repositories import PASSWORD, quick_repository

VM = "judged"
FIO = (
    "fio --filename=/dev/vda --direct=1 --ioengine=libaio --iodepth=8 --verify=pattern "
    "--verify_fatal=1 --verify_state_save=0 --clocksource=clock_gettime --eta=never"
)
STRIPES, STRIPE_BYTES = 4, 8 * MIB
"""The start of the disk changes only between operations, so a backup's content is known there."""
BUSY_OFFSET, BUSY_BYTES = STRIPES * STRIPE_BYTES, 4 * MIB


def _pattern(number: int | str) -> str:
    """The pass and the block's own offset."""
    return f"--verify_pattern=$(printf 0xa5%06x {number})%o"


def _rewriting(offset: int) -> str:
    where = f"--offset={offset} --size={BUSY_BYTES}"
    return f"{FIO} --name=busy --rw=randwrite --bs=4k --rate_iops=,150 {where} {_pattern('$pass')}"


LOOPS = {
    # Two, so that one writes while the other starts or reads.
    "fio-a": _rewriting(BUSY_OFFSET),
    "fio-b": _rewriting(BUSY_OFFSET + BUSY_BYTES),
    "stressapptest": "stressapptest -M 48 -m 1 -i 1 -s 15 --max_errors 10",
}


class VerdictError(AssertionError):
    """A judge has failed. The message has its output."""


class ExecutingHost(Host):
    def _words(self, *arguments: str) -> list[str]:
        """The node's options go before the guest's command."""
        at = arguments.index("--") if "--" in arguments else len(arguments)
        return [*super()._words(*arguments[:at]), *arguments[at:]]


class JudgedSite(Site):
    host_type = ExecutingHost


class Judged:
    """The VM, and the node that it is on."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self.host = site.hosts[0]
        self.stripes = [0] * STRIPES
        """The number in each stripe's pattern."""
        self._written = 0

    def shell(self, script: str, vm: str = VM) -> str:
        words = "vm", "exec", vm, "--timeout", "5m", "--", "sh", "-c", script
        return self.host.run(*words)

    def wait_for_agent(self, vm: str = VM) -> None:
        deadline = time.monotonic() + 5 * PATIENCE
        while (done := self.host.attempt("vm", "exec", vm, "--", "true")).status:
            if done.status == exits.INTERRUPTED:  # The command runs in this process.
                raise KeyboardInterrupt
            assert time.monotonic() < deadline, done.err
            time.sleep(1)

    def start_judges(self) -> None:
        for _ in range(STRIPES):
            self.write_stripe()
        for name, command in LOOPS.items():
            file = f"/tmp/{name}"
            loop = (
                f"pass=1; while {command} >{file}.log 2>&1; do echo >>{file}.passed; "
                f"pass=$((pass + 1)); done; mv {file}.log {file}.failed"
            )
            self.shell(f"touch {file}.passed; ({loop}) </dev/null >/dev/null 2>&1 &")

    def write_stripe(self) -> None:
        """Give the next stripe a new pattern."""
        stripe = self._written % STRIPES
        self.stripes[stripe] = self._written = self._written + 1
        self._fio(f"--rw=randwrite --bs=32k --end_fsync=1 {self._job(stripe)}")

    def verify_stripes(self, vm: str = VM) -> None:
        self._fio(f"--rw=read --bs=32k {' '.join(map(self._job, range(STRIPES)))}", vm)

    def _job(self, stripe: int) -> str:
        where = f"--offset={stripe * STRIPE_BYTES} --size={STRIPE_BYTES}"
        return f"--name=stripe-{stripe} {where} {_pattern(self.stripes[stripe])}"

    def _fio(self, options: str, vm: str = VM) -> None:
        if said := self.shell(
            f"{FIO} {options} >/tmp/log 2>&1 || {{ echo $?; cat /tmp/log; }}", vm
        ):
            raise VerdictError(f"fio on the stripes of {vm} has ended with {said[:4000]}")

    def passes(self) -> dict[str, int]:
        """Count each loop's passes. The files are in memory, so a guest that rebooted has none."""
        counts = "; ".join(f"wc -l <{name}.passed" for name in LOOPS)
        said = self.shell(f"set -e; cd /tmp; {counts}; head -vn 40 *.failed 2>/dev/null || true")
        lines = said.splitlines()
        if failures := lines[len(LOOPS) :]:
            raise VerdictError("\n".join(failures))
        return dict(zip(LOOPS, map(int, lines), strict=True))

    def await_verdicts(self) -> None:
        """Check the stripes, and wait for the end of each pass that is running now."""
        before, deadline = self.passes(), time.monotonic() + 5 * PATIENCE
        self.verify_stripes()
        while waiting := [name for name, count in self.passes().items() if count == before[name]]:
            assert time.monotonic() < deadline, f"no verdict of {waiting}"
            time.sleep(1)

    def migrate(self) -> None:
        (other,) = self._site.without([self.host])
        self.host.run("vm", "migrate", VM, "--to", other.name)
        self.host = other
        assert self.host.vms()[VM]["state"] == "running"


@contextmanager
def judged_vm() -> Iterator[Judged]:
    """Yield the VM in the pool local, with the judges at work and a backup target."""
    kernel, initrd = build_judges(print)
    with open_site(2, JudgedSite) as site:
        site.form()
        first, root = site.hosts[0], site.hosts[0].data.parent
        for name, path in ("kernel", kernel), ("initrd", initrd):
            first.run("image", "import", str(path), "--name", name, "--kind=boot", "--pool=team")
        (password := root / "password").write_text(PASSWORD)
        vault = str(quick_repository(root / "vault"))
        first.run("backup", "target", "add", "vault", vault, "--password-file", str(password))
        boot = "--kernel=kernel", "--initrd=initrd", f"--append={APPEND} network=manual"
        place = "--pool=local", f"--node={first.name}"
        first.run("vm", "create", VM, *boot, *place, "--memory=384M", "--disk=64M")
        judged = Judged(site)
        judged.wait_for_agent()
        judged.start_judges()
        yield judged
