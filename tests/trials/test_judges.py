"""Debian's fio and stressapptest judge migrations, snapshots, backups and disk moves."""

from __future__ import annotations

import time
from functools import partial

import pytest

from tests.lab.privilege import needs_lab
from tests.sampling import soak_only
from tests.trials.judges import BUSY_OFFSET, VM, Judged, VerdictError, judged_vm
from tests.trials.site import PATIENCE

pytestmark = [needs_lab, pytest.mark.slow, soak_only, pytest.mark.timeout(3600)]


def move_disk(judged: Judged, pool: str) -> None:
    judged.host.run("vm", "disk", "move", VM, "root", "--pool", pool)


def take_snapshot(judged: Judged) -> None:
    judged.host.run("vm", "snapshot", VM, "disks", "--no-memory")


def delete_snapshot(judged: Judged) -> None:
    judged.host.run("vm", "snapshots", VM, "--delete", "disks")


def return_to_snapshot(judged: Judged) -> None:
    """The judges resume amid their passes, so disk and memory must be of the same instant."""
    judged.host.run("vm", "snapshot", VM, "whole")
    stripes = [*judged.stripes]
    judged.write_stripe()
    judged.await_verdicts()
    judged.host.run("vm", "restore", VM, "whole", "--discard", "--yes")
    judged.stripes = stripes
    judged.host.run("vm", "snapshots", VM, "--delete", "whole")


def back_up(judged: Judged) -> None:
    judged.host.run("backup", "create", VM)


def back_up_and_restore(judged: Judged) -> None:
    """A guest that boots from the backup must find the stripes as they are now."""
    back_up(judged)
    judged.host.run("backup", "restore", VM, "--name", "restored")
    judged.host.run("vm", "start", "restored")
    judged.wait_for_agent("restored")
    judged.verify_stripes("restored")
    judged.host.run("vm", "delete", "restored", "--force")


MOVES = {
    "migration with the disk": Judged.migrate,
    "move to the shared pool": partial(move_disk, pool="team"),
    "migration without the disk": Judged.migrate,
    "move to the local pool": partial(move_disk, pool="local"),
}
COPIES = {
    "snapshot": take_snapshot,
    "backup": back_up,
    "deletion of the snapshot": delete_snapshot,
    "next backup, restored": back_up_and_restore,
    "return to a snapshot": return_to_snapshot,
}


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([*MOVES.items()], id="moves"),
        pytest.param([*COPIES.items()], id="snapshots and backups"),
        pytest.param(5 * [*MOVES.items(), *COPIES.items()], id="both five times"),
    ],
)
def test_the_judges_find_no_fault(steps) -> None:
    with judged_vm() as judged:
        for name, step in steps:
            judged.write_stripe()
            step(judged)
            judged.await_verdicts()
            print(f"{name}: no fault after these passes: {judged.passes()}", flush=True)


def copy_block(source: str, target: str) -> str:
    return f"dd {source} {target} bs=4096 count=1 conv=notrunc"


def spoil_until_found(judged: Judged, script: str) -> None:
    """One change can hit what the judge is about to overwrite."""
    deadline = time.monotonic() + 5 * PATIENCE
    while time.monotonic() < deadline:
        judged.shell(script)
        time.sleep(1)
        judged.passes()


SPOIL_MEMORY = f"""
start=$(sed -n 's/.*allocation at \\(0x[0-9a-f]*\\).*/\\1/p' /tmp/stressapptest.log)
maps=$(grep -l stressapptest /proc/[0-9]*/maps)
if [ "$start" ] && [ "$maps" ]; then
  page=$((start / 4096 + 1 + RANDOM % 10000))
  {copy_block("if=/dev/urandom", "of=${maps%maps}mem seek=$page")} || true
fi
"""
"""Garbles one page of the memory under test, whose address the running pass has logged."""


def test_each_judge_fails_if_its_data_is_spoiled() -> None:
    with judged_vm() as judged:
        judged.await_verdicts()
        disk = "of=/dev/vda oflag=direct"

        # A block of the first stripe loses its last write, and is then garbled.
        judged.shell(copy_block("if=/dev/vda iflag=direct skip=9", "of=/tmp/old"))
        judged.write_stripe()
        for source in "if=/tmp/old", "if=/dev/urandom":
            judged.shell(copy_block("if=/dev/vda iflag=direct skip=9", "of=/tmp/good"))
            judged.shell(copy_block(source, f"{disk} seek=9"))
            with pytest.raises(VerdictError, match="bad pattern"):
                judged.verify_stripes()
            judged.shell(copy_block("if=/tmp/good", f"{disk} seek=9"))
            judged.verify_stripes()

        busy = BUSY_OFFSET // 4096
        judged.shell(copy_block(f"if=/dev/vda iflag=direct skip={busy}", "of=/tmp/old"))
        with pytest.raises(VerdictError, match=r"(?s)fio-a\.failed.*bad pattern"):
            spoil_until_found(judged, copy_block("if=/tmp/old", f"{disk} seek={busy}"))
        judged.shell("rm /tmp/fio-a.failed")

        with pytest.raises(VerdictError, match=r"(?s)stressapptest\.failed.*miscompare"):
            spoil_until_found(judged, SPOIL_MEMORY)
