"""The cluster as ``apply`` sees it: lists that are fetched once, and calls that wait for tasks."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from novacron.cli.client_errors import NodeBusyError, NodeRefusedError, ResourceMissingError
from novacron.cli.declarative.changes import Call
from novacron.cli.task_progress import TaskRunner, task_error
from novacron.vm.storage.images.names import stored_name

if TYPE_CHECKING:
    from novacron import responses

View = Mapping[str, Any]
"""Fields as a file declares them, or an existing thing's in the same terms; never a response."""

RETRY_INTERVAL_SECONDS = 0.25
MAX_RETRIES = 40


class Cluster:
    def __init__(self, runner: TaskRunner) -> None:
        self.runner = runner
        self._views: dict[str, responses.Vm] = {}
        self.has_released = False
        """Whether this run has freed ports or addresses, which not every node may know yet."""

    def get(self, path: str) -> Any:
        return _retry_if_refused(partial(self.runner.client.get, path, ""))

    def send(self, call: Call, *, names_new: bool = False) -> Any:
        """Return the response or, once it has ended, the result of its task. Raises ApiError.

        With *names_new*, the call names something so new that the VM's node may not know it yet.
        """
        method = getattr(self.runner.client, call.method.lower())
        body = () if call.method == "DELETE" else (call.body,)
        response = _retry_if_refused(
            partial(method, call.path, *body), names_new, self.has_released
        )
        if "task" not in response:
            return response
        task = self.runner.wait_for(response["task"])
        if task["state"] != "done":
            raise task_error(task)
        return task["result"]

    @cached_property
    def _listing(self) -> responses.ClusterVms:
        listing: responses.ClusterVms = self.get("cluster/vms")
        return listing

    @property
    def has_several_nodes(self) -> bool:
        return bool(self._listing["nodes"])

    @property
    def only_node(self) -> str | None:
        """The node of every VM, if there is but one node and it has a VM."""
        vms = [] if self.has_several_nodes else self._listing["vms"]
        return next((vm["node"] for vm in vms), None)

    @cached_property
    def vms(self) -> dict[str, list[responses.VmSummary]]:
        """By name in lower case, which two VMs may share after a partition."""
        found: dict[str, list[responses.VmSummary]] = {}
        for vm in (*self._listing["vms"], *self._listing["elsewhere"]):
            found.setdefault(vm["name"].lower(), []).append(vm)
        return found

    def planned_view(self, vm_id: str) -> responses.Vm:
        """Return a VM as it was before the first change."""
        if vm_id not in self._views:
            self._views[vm_id] = self.get(f"vms/{vm_id}")
        return self._views[vm_id]

    @cached_property
    def networks(self) -> dict[str, responses.GuestNetwork]:
        listing: responses.NetworkList = self.get("networks")
        return {one["name"]: one for one in listing["networks"]}

    def nics_on(self, network: str) -> list[responses.NetworkNic]:
        found: responses.GuestNetwork = self.get(f"networks/{network}")
        return found["nics"]

    @cached_property
    def schedules(self) -> dict[str, responses.BackupSchedule]:
        listing: responses.BackupScheduleList = self.get("backup-schedules")
        return {one["name"]: one for one in listing["schedules"]}

    @cached_property
    def pools(self) -> set[str]:
        """The names of the pools of all reachable nodes."""
        others = [
            f"nodes/{one['node_id']}/" for one in self._listing["nodes"] if one["status"] == "up"
        ]
        listings: list[responses.PoolList] = [self.get(f"{node}pools") for node in ("", *others)]
        return {pool["name"] for listing in listings for pool in listing["pools"]}

    @cached_property
    def images(self) -> list[responses.ClusterImage]:
        listing: responses.ClusterImageList = self.get("cluster/images")
        return listing["images"]

    def forget_images(self) -> None:
        vars(self).pop("images", None)

    def image_name(self, reference: str | None) -> str | None:
        """Return the name that stands for all copies of an image; *reference* if there is none."""
        image = self.find_image(reference) if reference else None
        return image["reference"] if image else reference and stored_name(reference)

    def find_image(self, reference: str) -> responses.ClusterImage | None:
        """Return the image with this name, catalog name, NAME@NODE, id or SHA-256."""
        for image in self.images:
            names = [image["reference"], image["sha256"], *(one["id"] for one in image["copies"])]
            names += [f"{image['name']}@{node}" for node in image["nodes"]]
            if stored_name(reference).lower() in map(str.lower, names):
                return image
        return None


def is_reachable(vm: responses.VmSummary) -> bool:
    return vm["state"] != "unknown" and not vm.get("stranded")


def _retry_if_refused(
    call: Callable[[], Any], if_missing: bool = False, if_in_use: bool = False
) -> Any:
    """Repeat only a call that had no effect: a long file exceeds the API's rate limit."""
    for _ in range(MAX_RETRIES):
        try:
            return call()
        except NodeBusyError as error:
            if error.key != "api.rate_limit":
                raise
        except ResourceMissingError:
            if not if_missing:
                raise
        except NodeRefusedError as error:
            if not (if_in_use and "in use by" in error.why):
                raise
        time.sleep(RETRY_INTERVAL_SECONDS)
    return call()
