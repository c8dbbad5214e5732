"""What the cluster really holds, in the terms of the model."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.model import growth, ram
from tests.model.disk_bytes import Reader
from tests.model.guest_writes import enforced_limits
from tests.model.model import Disk, Image, Limits, Model, Size, State, Vm
from tests.model.mounts import SERVED_POOLS
from tests.model.nodes import Cluster

VARIABLES_FILE = "uefi-variables.fd"


class Observation:
    """States and names come from the API, bytes from the files that the stored records name."""

    def __init__(self, cluster: Cluster) -> None:
        cluster.copy_served_pools()
        self._mounts = cluster.mounts
        self._reader = Reader(cluster.mounts.in_storage)
        self.model = Model(backups=cluster.vault.backups())
        self.views: dict[str, Any] = {}
        self.files: dict[str, dict[str, Path]] = {}
        """By VM and disk, the file that is written to."""
        self.start_inputs: dict[str, object] = {}
        """By VM, all that a start depends on: one that has started with these can start again."""
        for name, node in cluster.nodes.items():
            records = node.records("machine")
            for id, record in records.items():
                assert record["name"] not in self.views, f"{record['name']} is on both nodes"
                self._add_vm(name, record, node.get(f"vms/{id}"))
            for folder in node.records("trash").values():
                self._add_deleted_vm(name, folder)
        self._add_images(cluster)

    def _add_images(self, cluster: Cluster) -> None:
        listed = next(iter(cluster.nodes.values())).get("cluster/images")["images"]
        images = {copy["id"]: image for image in listed for copy in image["copies"]}
        for name, node in cluster.nodes.items():
            for id, record in node.records("image").items():
                if id not in images:
                    continue  # It is deleted, and the node waits for its pool to remove it.
                pool = record["pool"]
                content = self._reader.content(self._path(name, pool, f"images/{record['file']}"))
                image = Image(record["kind"], pool, content)
                if pool not in ("shared", *SERVED_POOLS):
                    self.model.images[name, record["name"]] = image
                    continue
                # The other node adopts it when it needs it, at the latest.
                for at in cluster.nodes:
                    self.model.images.setdefault((at, images[id]["name"]), image)

    def _path(self, node: str, pool: str, file: str) -> Path:
        return self._mounts.storage(node, pool) / file

    def _add_deleted_vm(self, node: str, folder: Any) -> None:
        record = folder.get("vm")
        assert record, f"the trash of node-{node} holds orphaned files: {folder}"
        name, pool, directories = record["name"], record["pool"], folder["directories"]
        assert name not in self.model.deleted, f"{name} is in the trash twice"

        def moved(pool: str, file: str) -> str:
            return f"{directories[pool]}/{Path(file).name}"

        state = self._state(node, pool, record | {"disks": []}, {}, moved(pool, VARIABLES_FILE))
        vm = Vm(node, pool, state, record["restart"], record.get("protect", False))
        vm.removed_limits = Limits.of(record.get("removed_limits", {}))
        vm.last_limits = {(one["id"], one["name"]): Limits.of(one) for one in record["disks"]}
        for entry in record["snapshots"]:
            pools = {disk["id"]: disk["pool"] for disk in entry["hardware"]["disks"]}
            files = {id: moved(pools[id], file) for id, file in entry["disks"].items()}
            variables = _saved_variables(entry)
            variables = variables and moved(pool, variables)
            vm.trash[entry["id"]] = self._state(node, pool, entry["hardware"], files, variables)
        self.model.deleted[name] = vm

    def _add_vm(self, node: str, record: Any, view: Any) -> None:
        name, pool = view["name"], record["pool"]
        assert not record.keys() & {"dimms", "plugged_cpus"}, f"{name} would not boot as recorded"
        files = {one["id"]: one["file"] for one in record["disks"]}
        variables = f"machines/{record['id']}/{VARIABLES_FILE}"
        state = self._state(node, pool, record, files, variables)
        if view["pid"]:
            state.ram = ram.read_mark(view["pid"])
            state.running = growth.read_running(view)
            limits = {key: disk.limits for key, disk in state.disks.items() if any(disk.limits)}
            enforced = enforced_limits(view["sockets"]["monitor"])
            assert enforced == limits, f"QEMU of {name} enforces {enforced}, not {limits}"
        vm = Vm(node, pool, state, view["restart"], view["protect"], view["state"] == "paused")
        vm.id, vm.removed_limits = record["id"], Limits.of(record.get("removed_limits", {}))
        shown = {one["name"]: one["size_bytes"] for one in view["disks"] if one["kind"] == "disk"}
        sizes = {disk_name: disk.content.size_bytes for disk_name, disk in state.disks.items()}
        assert shown == sizes, f"{name} shows disks of {shown} bytes, but they have {sizes}"
        for snapshot in record["snapshots"]:
            variables = _saved_variables(snapshot)
            kept = self._state(node, pool, snapshot["hardware"], snapshot["disks"], variables)
            if snapshot.get("displaced"):
                kept.is_one_disk = snapshot["displaced"].get("scope") == "disk"
                vm.trash[snapshot["id"]] = kept
                continue
            if snapshot["memory"]:
                self._path(node, pool, snapshot["memory"]).stat()
                kept.ram = 0
            vm.snapshots[snapshot["name"]] = kept
        listed = sorted(one["name"] for one in view["snapshots"])
        assert listed == sorted(vm.snapshots), f"{name} lists the snapshots {listed}"
        self.model.vms[name], self.views[name] = vm, view
        paths = {
            disk["name"]: self._path(node, disk["pool"], disk["file"])
            for disk in record["disks"]
            # Each node writes the seed of a VM in such a pool for itself.
            if disk["file"] and not (disk["kind"] == "seed" and disk["pool"] in SERVED_POOLS)
        }
        if state.variables is not None:
            paths["variables"] = self._path(node, pool, f"machines/{record['id']}/{VARIABLES_FILE}")
        self.files[name] = paths
        chains = [file for path in paths.values() for file in self._reader.chain(path)]
        ignored = ("wanted", "name", "protect", "restart_needed", "snapshots", "current")
        self.start_inputs[name] = (
            node,
            json.dumps({key: value for key, value in record.items() if key not in ignored}),
            [(file, file.stat().st_ino) for file in chains],
        )

    def _state(
        self, node: str, pool: str, hardware: Any, files: dict[str, str], variables: str | None
    ) -> State:
        state = State({})
        for disk in hardware["disks"]:
            if disk["kind"] == "disk" and disk["id"] in files:
                content = self._reader.content(self._path(node, disk["pool"], files[disk["id"]]))
                limits = Limits.of(disk)
                state.disks[disk["name"]] = Disk(disk["pool"], content, limits, disk["id"])
            elif disk["kind"] == "cdrom" and disk["file"]:
                state.iso = self._reader.content(self._path(node, disk["pool"], disk["file"]))
        if "root" in state.disks:
            state.size = Size.of(hardware)
        # An entry that holds a removed disk does not bring variables back.
        if hardware["firmware"] == "uefi" and variables and (not files or "root" in state.disks):
            state.variables = self._reader.content(self._path(node, pool, variables))
        return state


def _saved_variables(snapshot: Any) -> str | None:
    return next(iter(snapshot.get("state_files", {}).values()), None)
