"""The cluster as ``apply`` sees it: lists that are fetched once, and calls that wait for tasks."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Literal

from novacron.cli.client_errors import (
    NodeBusyError,
    NodeDeniedError,
    NodeRefusedError,
    OutcomeUnknownError,
    ResourceMissingError,
)
from novacron.cli.declarative.changes import Call
from novacron.cli.declarative.relative_names import RelativeNames, is_own
from novacron.cli.people.prompts import require_confidential
from novacron.cli.projects import HOST_ACCESS, NO_LIMIT
from novacron.cli.task_progress import TaskRunner, task_error
from novacron.parsing.project_names import DEFAULT_PROJECT, full_name, short_name
from novacron.vm.storage.images.names import stored_name

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cli.client import NodeClient

View = Mapping[str, Any]
"""Fields as a file declares them, or an existing thing's in the same terms; never a response."""

RETRY_INTERVAL_SECONDS = 0.25
MAX_RETRIES = 40
MAX_STEPS = 100
MAX_STEPS_BYTES = 256 * 1024
"""Of one request for plans; well below the default of ``api.max_request_bytes``."""
NEW_PROJECT: View = {
    "description": "",
    **dict.fromkeys(("vms", "cpus", "memory_bytes", "disk_bytes"), NO_LIMIT),
    **dict.fromkeys(("pools", "networks", "images", "allows"), ()),
    "max_cpu_shares": 0,
}


class Cluster:
    """Takes and returns the names that one types in :attr:`project`."""

    def __init__(self, runner: TaskRunner) -> None:
        self.runner = runner
        self.selected_project = runner.client.project
        """By an option, a variable or a context; empty for none."""
        self.project = DEFAULT_PROJECT
        self.names = RelativeNames(DEFAULT_PROJECT)
        self._reads_all = False
        self.project_differs = False
        """Whether the file changes its project, so that its record is not yet what counts."""
        self._views: dict[str, responses.Vm] = {}
        self.has_released = False
        """Whether this run has freed ports or addresses, which not every node may know yet."""
        self.effect_count = 0
        """The calls so far that have changed something, or may have."""

    def enter(self, project: str, *, reads_all: bool = False) -> None:
        """Choose the project, before any list is read. Only with *reads_all* may it be missing."""
        self.project, self.names, self._reads_all = project, RelativeNames(project), reads_all
        self._client(in_project=True).check_knows_projects()

    def _client(self, *, in_project: bool) -> NodeClient:
        """In ``default``, lists show all projects to whoever may see them, as they always have."""
        client = self.runner.client
        client.project = self.project if in_project and self.project != DEFAULT_PROJECT else ""
        return client

    def full_name(self, name: str) -> str:
        return full_name(self.project, name)

    def meant_name(self, typed: str) -> str:
        """Return ``web`` also for ``shop_web``, in shop."""
        return self.names.of(self.full_name(typed))

    def get(self, path: str) -> Any:
        client = self._client(in_project=not self._reads_all)
        return _retry_if_refused(partial(client.get, path, ""))

    def send(self, call: Call, *, names_new: bool = False) -> Any:
        """Return the response or, once it has ended, the result of its task. Raises ApiError.

        With *names_new*, the call names something so new that the VM's node may not know it yet.
        """
        client = self._client(in_project=not call.path.startswith("projects"))
        _check_confidential(client, call)
        method = getattr(client, call.method.lower())
        body = () if call.method == "DELETE" else (call.body,)
        counts = int(not call.path.endswith("/plan"))
        try:
            response = _retry_if_refused(
                partial(method, call.path, *body), names_new, self.has_released
            )
        except (OutcomeUnknownError, KeyboardInterrupt):
            self.effect_count += counts
            raise
        self.effect_count += counts
        if "task" not in response:
            return response
        task = self.runner.wait_for(response["task"])
        if task["state"] != "done":
            self.effect_count -= counts if _left_no_trace(task) else 0
            raise task_error(task)
        return task["result"]

    def plan(self, call: Call) -> responses.Plan:
        """Return the node's plan of *call*. Raises CannotPlanError, ApiError."""
        client = self._client(in_project=not call.path.startswith("projects"))
        _check_confidential(client, call)
        plan: responses.Plan = _retry_if_refused(
            partial(client.plan, call.method, call.path, call.body)
        )
        return plan

    def plan_steps(
        self, calls: Sequence[Call], first: int, sequence: str | None
    ) -> responses.SequencePlans:
        """Plan some of the *calls* from *first* on. Raises CannotPlanError, ApiError."""
        steps: list[View] = []
        size = 0
        for call in calls[first : first + MAX_STEPS]:
            in_project = self.project != DEFAULT_PROJECT and not call.path.startswith("projects")
            step = call._asdict() | {"body": call.body or {}}
            size += len(json.dumps(step))
            if steps and size > MAX_STEPS_BYTES:
                break
            _check_confidential(self._client(in_project=False), call)
            steps.append(step | {"project": self.project if in_project else None})
        client = self._client(in_project=False)
        found: responses.SequencePlans = _retry_if_refused(
            partial(client.plan_steps, steps, sequence)
        )
        return found

    @cached_property
    def caller(self) -> View:
        with contextlib.suppress(NodeDeniedError, ResourceMissingError):
            return dict(self.get("whoami"))
        return {}

    @property
    def is_member(self) -> bool:
        """Whether the caller may change something only through roles in projects."""
        has_projects = bool(self.caller.get("projects"))
        return has_projects and self.caller.get("cluster_role") in (None, "viewer")

    @property
    def is_administrator(self) -> bool:
        """True also if the node does not say, and so decides by itself."""
        return self.caller.get("role") in (None, "admin")

    def find_project(self, name: str) -> responses.Project | None:
        with contextlib.suppress(ResourceMissingError):
            return self._read_project(name)
        return None

    def _read_project(self, name: str) -> responses.Project:
        project: responses.Project = self.get(f"projects/{name}")
        return project

    @cached_property
    def record(self) -> responses.Project | None:
        """The project before the first change; None if it is new, or the node has no projects."""
        if self.project == DEFAULT_PROJECT:
            with contextlib.suppress(NodeDeniedError, NodeBusyError):
                return self.find_project(self.project)
            return None
        return self.find_project(self.project)

    @cached_property
    def settings(self) -> View:
        """The project's settings, once the file is applied."""
        if self.record is None and self.project == DEFAULT_PROJECT:
            return {**NEW_PROJECT, "allows": HOST_ACCESS}
        return settings_of(self.record or self._read_project(self.project))

    def shared(self, kind: Literal["networks", "images"]) -> list[str]:
        return [self.names.of(name.lower()) for name in sorted(self.settings[kind])]

    def shared_namesake(self, kind: Literal["networks", "images"], name: str) -> str | None:
        return next((one for one in self.shared(kind) if short_name(one) == name), None)

    @property
    def default_pool(self) -> str:
        pools: list[str] = self.settings["pools"]
        return pools[0] if pools and "local" not in pools else "local"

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
        for listed in (*self._listing["vms"], *self._listing["elsewhere"]):
            vm = self.names.summary(listed)
            found.setdefault(vm["name"].lower(), []).append(vm)
        return found

    @cached_property
    def former_names(self) -> list[responses.FormerVmName] | None:
        """With full names. None if the node's release records none."""
        try:
            listing: responses.FormerVmNames = self.get("cluster/former-vm-names")
        except NodeDeniedError:
            return []
        except ResourceMissingError:
            return None
        return listing["names"]

    def planned_view(self, vm_id: str) -> responses.Vm:
        """Return a VM as it was before the first change."""
        if vm_id not in self._views:
            self._views[vm_id] = self.view(vm_id)
        return self._views[vm_id]

    def view(self, vm_id: str) -> responses.Vm:
        return self.names.vm(self.get(f"vms/{vm_id}"))

    @cached_property
    def networks(self) -> dict[str, responses.GuestNetwork]:
        listing: responses.NetworkList = self.get("networks")
        named = {self.names.of(one["name"]): one for one in listing["networks"]}
        return {name: {**one, "name": name} for name, one in named.items()}

    def nics_on(self, network: str) -> list[responses.NetworkNic]:
        found: responses.GuestNetwork = self.get(
            f"networks/{self.full_name(network) if is_own(network) else network}"
        )
        return [{**nic, "vm": self.names.of(nic["vm"])} for nic in found["nics"]]

    @cached_property
    def schedules(self) -> list[responses.BackupSchedule]:
        """In ``default``, one of the members may have the name of an administrator's."""
        listing: responses.BackupScheduleList = self.get("backup-schedules")
        return [*map(self.names.schedule, listing["schedules"])]

    @cached_property
    def site_status(self) -> responses.SiteOverview:
        """With full names. Empty at an older node, and for a token that may not read it."""
        with contextlib.suppress(NodeDeniedError, ResourceMissingError):
            status: responses.SiteOverview = self.get("site-status")
            return status
        return {
            "ok": True,
            "checked_at": 0.0,
            "sites": [],
            "protections": [],
            "sent": [],
            "held": [],
            "away": [],
            "problems": [],
        }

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
        """The project's own first: several projects may have the same SHA-256."""
        listing: responses.ClusterImageList = self.get("cluster/images")
        return sorted(
            map(self.names.image, listing["images"]), key=lambda one: not is_own(one["name"])
        )

    def forget_images(self) -> None:
        vars(self).pop("images", None)

    def image_name(self, reference: str | None, used: Sequence[responses.UsedImage]) -> str | None:
        """Return the name that stands for all copies of an image; *reference* if there is none.

        The images that the VM has *used* so far count even if they are no longer shared.
        """
        if not reference:
            return reference
        if image := self.find_image(reference):
            return image["reference"]
        for kept in used:
            name = self.names.of(kept["name"])
            is_named = self.may_mean(reference.partition("@")[0], name)
            if is_named or reference.lower() in (kept["id"], kept["sha256"]):
                image = self.find_image(kept["id"])
                return image["reference"] if image else name
        return stored_name(reference)

    def may_mean(self, reference: str, image: str) -> bool:
        """Return whether *reference* is the name of *image*, or was while that was shared."""
        typed = stored_name(reference).lower()
        return self.meant_name(typed) == image.lower() or typed == short_name(image).lower()

    def find_image(self, reference: str) -> responses.ClusterImage | None:
        """Return the image with this name, catalog name, NAME@NODE, id or SHA-256."""
        name = self.meant_name(stored_name(reference)).lower()
        if (image := self._image_named(name)) or not is_own(reference):
            return image
        short, at, node = name.partition("@")
        shared = self.shared_namesake("images", short)
        return self._image_named(shared + at + node) if shared else None

    def _image_named(self, name: str) -> responses.ClusterImage | None:
        for image in self.images:
            names = [image["reference"], image["sha256"], *(one["id"] for one in image["copies"])]
            names += [f"{image['name']}@{node}" for node in image["nodes"]]
            if name in map(str.lower, names):
                return image
        return None


def settings_of(project: responses.Project) -> View:
    quota = {field: NO_LIMIT if one is None else one for field, one in project["quota"].items()}
    return {field: one for field, one in {**project, **quota}.items() if field in NEW_PROJECT}


def is_reachable(vm: responses.VmSummary) -> bool:
    return vm["state"] != "unknown" and not vm.get("stranded")


def _left_no_trace(failed: responses.Task) -> bool:
    """Other tasks have steps that no rollback undoes: a stop has already signalled the guest."""
    is_cut_off = failed["error"] is not None and failed["error"].get("code") == "task.cut_off"
    has_trashed = bool(failed["result"].get("trash"))
    return failed["kind"] in ("vm.create", "vm.start") and not (is_cut_off or has_trashed)


def _check_confidential(client: NodeClient, call: Call) -> None:
    if call.body and "password" in call.body:
        require_confidential(client)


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
