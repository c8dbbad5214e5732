"""What the commands for VMs print with ``--json``, while two nodes are used for each of them once.

Run within :mod:`tests.compat.enclosure`, which ends their QEMUs: ``python -m tests.compat.vms.answers``.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

from tests.compat.answers import Talk, meet, talk
from tests.compat.enclosure import ROOT, run_enclosed
from tests.compat.members import Members, members
from tests.compat.vms.guest import build_image
from tests.waiting import wait_until

_SUBJECTS = tuple(f"novacron {word}" for word in ("vm", "image", "task", "pool", "node "))


def vm_answers() -> dict[str, Members]:
    with tempfile.TemporaryDirectory() as directory:
        printed = run_enclosed(Path(directory), "tests.compat.vms.answers")
    found: dict[str, Members] = json.loads(printed)
    return found


def _use_a_vm(nodes: Talk) -> None:
    one, two = nodes.one, nodes.two
    archive = str(ROOT / "web.tar")
    for words, *arguments in (
        ("image import", str(build_image(ROOT / "guest.raw")), "--kind=disk"),
        ("image list",),
        ("vm create", "web", "--image=guest", "--memory=64M", "--publish=8080:80", "--on=one"),
        ("image show", "guest"),
        ("vm disk add", "web", "data", "1M"),
        ("vm disk resize", "web", "data", "2M"),
        ("vm snapshot", "web", "first"),
        ("vm snapshots", "web"),
        ("vm show", "web"),
        ("vm list",),
        ("vm pause", "web"),
        ("vm resume", "web"),
        ("vm restore", "web", "first"),
        ("vm edit", "web", "--cpus=2", "--publish=none"),
        ("vm stop", "web", "--force"),
        ("vm disk remove", "web", "data"),
        ("vm export", "web", archive),
        ("vm import", archive, "--name=imported"),
        ("vm clone", "web", "copy"),
        ("vm rename", "copy", "shop"),
        ("vm delete", "shop", "--force"),
        ("vm start", "web"),
        ("vm migrate --dry-run", "web", "--to", two.id),
        ("vm migrate", "web", "--to", two.id),
        ("pool",),
        ("node capacity",),
        ("node cordon", "--reason=new disks"),
        ("node uncordon",),
    ):
        nodes.run(one, words, *arguments)
        # A restore leaves a merge behind, during which the VM cannot be changed.
        wait_until(
            lambda: all(task["finished_at"] for task in one.ask("tasks")["tasks"]), every=0.1
        )


def _main() -> None:
    with talk(ROOT) as nodes:
        for node in (nodes.one, nodes.two):
            node.settings |= {"system.name": node.data.name, "vm.accelerator": "tcg"}
        meet(nodes)
        _use_a_vm(nodes)
    found = {
        name: members(*one) for name, one in nodes.answers.items() if name.startswith(_SUBJECTS)
    }
    print(json.dumps(found, sort_keys=True))


if __name__ == "__main__":
    _main()
