"""A row of pairs in one project, in which each configuration that was applied begins the next."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from random import Random

from bench.tofu import Tofu
from tests.integrations.opentofu.lan import disk
from tests.integrations.opentofu.pairs.checks import Pair, ViolationError
from tests.integrations.opentofu.pairs.configuration import LABELS, OTHER_SITE, Configuration
from tests.integrations.opentofu.pairs.mutations import Draft
from tests.integrations.opentofu.pairs.verdict import Situation
from tests.integrations.opentofu.pairs.world import SeenVm, World, records, run
from tests.model.disk_bytes import write_file
from tests.waiting import DEADLINE, wait_until

PAIRS = 12
_STORIES = "switch", "restore_from_trash", "restore", "fail_over", "switch", "restore"
"""The dear changes from outside. A chain has one, by its seed."""
_STORY_PAIRS = 4
"""The most that one takes, with its preparation."""
_SUBJECT = LABELS[0]
_MARKED_BLOCK = 1
"""The image's content is in the block before it."""
_WHILE_AWAY = dict.fromkeys(("tag", "user_data", "add_disk", "schedule", "grant"), 1)
"""The mutations that leave the VM a way back."""


class Chain:
    def __init__(self, world: World, seed: int) -> None:
        self._world, self._seed, self._random = world, seed, Random(seed)
        self._now = Situation(Configuration(seed))
        self._project, self._marks = self._now.applied.project, count(1)
        self._tofu = Tofu(world.cluster.root / self._project, world.variables, 4 * DEADLINE)
        self._outside: list[str] = []
        """The changes since the last pair."""
        self.pairs = 0
        self.tally: Counter[tuple[str, str]] = Counter()
        """By the kind of pair and its outcome."""

    def run(self, pairs: int) -> None:
        """Raises ViolationError, with the pair in a note. A shorter chain begins like a longer one."""
        story_at = self._random.randrange(1, PAIRS - _STORY_PAIRS + 1)
        with self._world.turn():
            self._pair(Draft.begin)
            self._world.admit(self._project)
        while self.pairs < pairs:
            if self.pairs == story_at and self.pairs + _STORY_PAIRS <= pairs:
                self._tell(_STORIES[self._seed % len(_STORIES)])
                continue
            with self._world.turn():
                self._edit_by_hand()
                self._pair(Draft.draw)
        with self._world.turn():
            self._world.clear(self._project)

    def _observe(self) -> None:
        """Mark each disk that has no mark, unless QEMU has it open."""
        self._world.settle(self._project)
        vms = self._world.vms(self._project).values()
        for vm in (vm for vm in vms if vm.view["state"] == "stopped" and vm.node.process):
            for name, content in vm.contents.items():
                if _MARKED_BLOCK not in dict(content.blocks):
                    mark = next(self._marks)
                    write_file(vm.files[name], "qcow2", _MARKED_BLOCK, mark)
                    vm.contents[name] = content.written(_MARKED_BLOCK, mark)
        named = {vm.name: vm for vm in vms}
        self._now.vms = {label: named[vm.name] for label, vm in self._now.applied.vms.items()}

    def _pair(self, mutate: Callable[[Draft], None] | None = None, doubt: str = "") -> None:
        now, outside, self._outside = self._now, self._outside, []
        if outside:
            self._observe()
        draft = Draft(self._random, now)
        if mutate:
            mutate(draft)
        for name in draft.new.images:
            file = self._tofu.folder / draft.new.image_file(name)
            file.write_bytes(disk(file.name))
        pair = Pair(self._world, self._tofu, now, draft.new)
        pair.verdict.doubts += [doubt] if doubt else []
        known = "invalid" if pair.verdict.flaws else "open" if pair.verdict.doubts else "valid"
        kinds = {f"({known})", *draft.kinds, *(f"outside: {kind}" for kind in outside)}
        self.pairs += 1
        try:
            is_applied = pair.check()
        except ViolationError as violation:
            self.tally.update((kind, "violated") for kind in kinds)
            violation.add_note(
                f"--- first configuration\n{now.applied.text()}--- changed outside: {outside}\n"
                f"--- second configuration: {known}, by {draft.kinds}\n{draft.new.text()}"
                "--- OpenTofu\n" + "\n".join(pair.output)
            )
            raise
        self.tally.update((kind, "applied" if is_applied else "refused") for kind in kinds)
        if is_applied:
            now.applied, draft.new.imports = draft.new, {}
            now.used_images |= {vm.image for vm in draft.new.vms.values()}
            self._observe()
            for vm, name in pair.lost:
                stays = any(vm.view["id"] == other.view["id"] for other in now.vms.values())
                self._count_in_trash(vm.mib[name], is_certain=not (stays and name == "root"))
        else:
            # As an operator would, or the same change from outside would stop each later plan.
            for label, vm in now.applied.vms.items():
                seen = now.vms[label]
                vm.disks |= {name: mib for name, mib in seen.mib.items() if name != "root"}
                vm.protect = seen.view["protect"]

    def _count_in_trash(self, mib: int, *, is_certain: bool) -> None:
        least, most = self._now.trash_mib
        self._now.trash_mib = least + mib * is_certain, most + mib

    def _edit_by_hand(self) -> None:
        vm, chance = self._random.choice([*self._now.vms.values()]), self._random.random()
        has_room = "disk" not in self._now.applied.quota and "extra" not in vm.mib
        if chance < 0.1 and has_room and vm.view["state"] == "stopped":
            run(vm.node, "vm", "disk", "add", vm.view["id"], "extra", "2M")
            self._outside.append("added disk")
        if 0.05 < chance < 0.15 and not vm.view["protect"]:
            run(vm.node, "vm", "edit", vm.view["id"], "--protect")
            self._outside.append("protect")

    def _tell(self, story: str) -> None:
        def prepare(draft: Draft) -> None:
            draft.kinds, draft.new.quota = ["preparation"], {}
            for vm in draft.new.vms.values():
                vm.runs, vm.protect, vm.unprotects = False, False, True
            draft.new.vms[_SUBJECT].fails_over |= story == "fail_over"
            if story == "switch":
                draft.new.protection.vms = [_SUBJECT]

        with self._world.alone() if story == "fail_over" else self._world.turn():
            self._pair(prepare)
            vm = self._now.vms[_SUBJECT]
            getattr(self, f"_{story}")(vm, vm.view["id"])
            self._count_in_trash(sum(vm.mib.values()), is_certain=False)
            self._pair(Draft.draw)

    def _restore(self, vm: SeenVm, id: str) -> None:
        run(vm.node, "backup", "create", id)
        run(vm.node, "backup", "restore", vm.record["name"], "--replace")
        self._outside.append("restore in place")

    def _restore_from_trash(self, vm: SeenVm, id: str) -> None:
        """The VM has another id afterwards, so the operator imports it."""
        run(vm.node, "vm", "delete", id, "--trash")
        entries = vm.node.ask(f"cluster/trash?vm_id={id}")["entries"]
        entry = max(entries, key=lambda entry: entry["created_at"])
        run(vm.node, "trash", "restore", entry["id"], "--name", vm.record["name"])
        self._outside.append("restore from the trash")
        self._pair(doubt="the restored VM has the name")
        # What `tofu state rm` does, without the cost of a command.
        file = self._tofu.folder / "terraform.tfstate"
        state = json.loads(file.read_text())
        state["resources"] = [row for row in state["resources"] if row["name"] != _SUBJECT]
        file.write_text(json.dumps(state))
        self._now.applied.imports = {_SUBJECT: self._now.vms[_SUBJECT].view["id"]}
        self._outside.append("import")
        self._pair()

    def _switch(self, vm: SeenVm, id: str) -> None:
        other = self._world.other
        run(self._world.first, "site", "switch", vm.record["name"], "--to", OTHER_SITE)
        wait_until(lambda: id not in records(vm.node), "the VM to leave", every=0.2)
        self._outside.append("switch")
        self._pair()
        self._outside.append("still switched")
        self._pair(lambda draft: draft.draw(_WHILE_AWAY, 0), "a VM is at the other site")
        run(other, "site", "switch", vm.record["name"], "--to", "main")
        wait_until(lambda: id not in records(other), "the VM to return", every=0.2)
        self._outside.append("switch back")

    def _fail_over(self, vm: SeenVm, id: str) -> None:
        """The other VMs are on the lost host too, and wait for it unless they have fail-over."""
        cluster = self._world.cluster
        *others, lost = cluster.nodes

        def would_restart() -> bool:
            nodes = others[0].ask("cluster/forecast")["nodes"]
            return any(row["id"] == id and row["restarts_on"] for n in nodes for row in n["vms"])

        def runs_elsewhere() -> bool:
            with suppress(OSError):  # 503, while the loss is being noticed
                view = others[0].ask(f"vms/{id}")
                return view["node"] != lost.name and view["state"] == "running"
            return False

        moved = {seen.view["id"]: seen.node for seen in self._now.vms.values()}
        for moved_id, node in moved.items():
            if node is not lost:
                run(node, "vm", "migrate", moved_id, "--to", lost.name)
        run(lost, "vm", "start", id)
        wait_until(lambda: not lost.ask(f"vms/{id}")["exposed"], "fail-over to apply", every=0.3)
        wait_until(would_restart, "a node that would take the VM", every=0.3)
        self._observe()
        lost.power_off()
        try:
            wait_until(runs_elsewhere, "the fail-over", within=4 * DEADLINE, every=0.5)
            run(others[0], "vm", "stop", id, "--force")
            self._outside.append("fail-over, node off")
            self._pair()
        finally:
            cluster.restart(lost)
        wait_until(lambda: id not in records(lost), "the node to drop the VM", every=0.3)
        # The next chain's fail-over must find no VM of this one there.
        for moved_id in moved.keys() - {id}:
            if others[0].ask(f"vms/{moved_id}")["node"] == lost.name:
                run(lost, "vm", "migrate", moved_id, "--to", others[0].name)
        self._outside.append("fail-over, node back")
