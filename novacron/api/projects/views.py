"""The filters of responses. Each may be applied twice: where a call is handled and where it arrived.

They treat a response as JSON, because a node's own list and that of the cluster share one filter.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.api.operations.single_items import only
from novacron.orchestration.storage.images.users import is_user_in
from novacron.parsing.project_names import DEFAULT_PROJECT, SEPARATOR
from novacron.security.access.resources import projects_in
from novacron.tasks.visibility import lists_event, lists_task

if TYPE_CHECKING:
    from novacron.errors import Missing
    from novacron.security.access.scope import ProjectScope

Json = Mapping[str, Any]
_FULL_NAME: Final = re.compile(rf"(?<![\w./-])([a-z0-9-]+){SEPARATOR}[A-Za-z0-9][A-Za-z0-9.-]*")


def _only(response: Json, keys: str, is_shown: Callable[[Any], object]) -> Json:
    """Return *response* with only the shown items in those of the lists *keys* that it has."""
    lists = (key for key in keys.split() if key in response)
    return {**response, **{key: [*filter(is_shown, response[key])] for key in lists}}


def _each(response: Json, keys: str, change: Callable[[Json], Json]) -> Json:
    lists = (key for key in keys.split() if key in response)
    return {**response, **{key: [*map(change, response[key])] for key in lists}}


def _for_members(response: Json, scope: ProjectScope, **hidden: object) -> Json:
    """Replace the fields *hidden*, which describe the hosts and may name anything on them."""
    if not scope.is_member:
        return without_other_projects(response, scope)
    return {**response, **{key: value for key, value in hidden.items() if key in response}}


def without_other_projects(response: Json, scope: ProjectScope) -> Json:
    """Drop the list items that mention a name in another project, and mask it in other texts.

    This is for what callers in ``default`` read about the whole node. It cannot serve members of
    other projects, because the names in ``default`` look like any word.
    """

    def mask(name: re.Match[str]) -> str:
        return "(a name in another project)" if name[1] in scope.others else name[0]

    def mentions(value: object) -> bool:
        if isinstance(value, Mapping):
            return any(map(mentions, value.values()))
        return isinstance(value, str) and _FULL_NAME.sub(mask, value) != value

    def clean(value: object) -> object:
        if isinstance(value, Mapping):
            return {key: clean(one) for key, one in value.items()}
        if isinstance(value, list | tuple):
            return [clean(one) for one in value if not mentions(one)]
        return _FULL_NAME.sub(mask, value) if isinstance(value, str) else value

    return {key: clean(one) for key, one in response.items()} if scope.others else response


def _named(response: Json, scope: ProjectScope) -> Json:
    """If *response* is a VM, hide from members its process and its files on the host."""
    if not scope.is_member or "pid" not in response:
        return response
    sockets = dict.fromkeys(response.get("sockets", ()))
    shown = _without_unchecked_causes(response, scope)
    return _for_members(shown, scope, pid=None, console_log="", sockets=sockets)


def _without_unchecked_causes(response: Json, scope: ProjectScope) -> Json:
    """A component's failure may name anything on its host."""
    if not (scope.is_member and response.get("unchecked")):
        return response
    return {**response, "unchecked": ["not all could be checked; an administrator can see why"]}


def _vm_checks(response: Json, scope: ProjectScope) -> Json:
    shown = _only(response, "vms", lambda vm: scope.allows(vm["name"]))
    shown = _each(shown, "vms", lambda vm: _without_unchecked_causes(vm, scope))
    if "forecast" in shown:
        forecast = [
            _only(one, "vms", lambda vm: scope.allows(vm["name"])) for one in shown["forecast"]
        ]
        shown = {**shown, **without_other_projects({"forecast": forecast}, scope)}
    return _without_unchecked_causes(shown, scope)


def _vms(response: Json, scope: ProjectScope) -> Json:
    shown = _only(response, "vms elsewhere", lambda vm: scope.lists(vm["name"]))
    return _each(shown, "vms elsewhere", lambda vm: _named(vm, scope))


def _with_filtered_result(task: Json, scope: ProjectScope) -> Json:
    result = task.get("result") or {}
    if not isinstance(result.get("vm"), Mapping):
        return task
    return {**task, "result": {**result, "vm": _named(result["vm"], scope)}}


def _task(task: Json, scope: ProjectScope) -> Json:
    return without_other_projects(_with_filtered_result(task, scope), scope)


def _tasks(response: Json, scope: ProjectScope) -> Json:
    shown = _only(
        response,
        "tasks elsewhere",
        lambda t: lists_task(scope, t["kind"], t["subject"], t["created_at"]),
    )
    shown = _each(shown, "tasks elsewhere", lambda task: _with_filtered_result(task, scope))
    return without_other_projects(shown, scope)


def _events(response: Json, scope: ProjectScope) -> Json:
    return _only(
        response, "events", lambda e: lists_event(scope, e["kind"], e["name"], e["data"], e["time"])
    )


def _trash(response: Json, scope: ProjectScope) -> Json:
    return _only(
        response,
        "entries",
        lambda one: scope.lists(one["vm"] or "") and scope.allows_trash(one["vm"], one["reason"]),
    )


def _replicas(response: Json, scope: ProjectScope) -> Json:
    return _only(response, "replicas", lambda one: scope.lists(one["name"]))


def _image(image: Json, scope: ProjectScope) -> Json:
    image = _only(image, "used_by", scope.allows)
    image = _only(image, "uses", lambda user: is_user_in(user, scope.may_use))
    # Where a shared image came from is its owner's business.
    return image if scope.allows(image["name"]) else {**image, "source": ""}


def _images(response: Json, scope: ProjectScope) -> Json:
    shown = _only(
        response,
        "images",
        lambda one: scope.lists(one["name"]) or one["name"].lower() in scope.images,
    )
    return _each(shown, "images", lambda image: _image(image, scope))


def _network(network: Json, scope: ProjectScope) -> Json:
    if scope.usable is None:
        return network

    def without_reason(node: Json) -> Json:
        why = "" if node["ready"] else "the node lacks the network; an administrator can see why"
        return _for_members(node, scope, why=why)

    shown = _only(network, "nics", lambda nic: scope.allows(nic["vm"]))
    if network["nics"]:
        shown = {**shown, "nic_count": len(shown["nics"])}
    return _each(shown, "nodes", without_reason)


def _networks(response: Json, scope: ProjectScope) -> Json:
    shown = _only(
        response, "networks", lambda one: scope.lists(one["name"]) or one["name"] in scope.networks
    )
    return _each(shown, "networks", lambda network: _network(network, scope))


_NO_FAILOVER = "its storage cannot lock out a lost host"


def _pools(response: Json, scope: ProjectScope) -> Json:
    def without_host(pool: Json) -> Json:
        why = pool["why"] and "the pool is unusable; an administrator can see why"
        return _for_members(pool, scope, path="", why=why, no_failover=_NO_FAILOVER)

    shown = _only(response, "pools", lambda one: scope.pools is None or one["name"] in scope.pools)
    return _each(shown, "pools", without_host)


def _nodes(response: Json, scope: ProjectScope) -> Json:
    def without_vms(node: Json) -> Json:
        taken = {name: to for name, to in node.get("taken_vms", {}).items() if scope.lists(name)}
        if scope.is_member:
            node = _for_members(node, scope, vms=None, condition=None, reason="")
        return {**node, "taken_vms": taken}

    return _for_members(_each(response, "nodes", without_vms), scope, condition=None)


def _status(response: Json, scope: ProjectScope) -> Json:
    return _for_members(response, scope, addresses={}, degraded=[], warnings=[], vms=None)


def _alerts(response: Json, scope: ProjectScope) -> Json:
    def is_shown(alert: Json) -> bool:
        vm = alert["labels"].get("vm")
        return scope.lists(vm) if vm else not scope.is_member

    return _for_members(_only(response, "alerts", is_shown), scope, receivers=[], problems=[])


def _is_owned(backup: Json, scope: ProjectScope) -> bool:
    """A backup without a project still has the name of one. Earlier releases do not say."""
    return scope.usable is None or backup.get("project", "") is not None


def _lists_backup(backup: Json, scope: ProjectScope) -> bool:
    return scope.lists(backup["vm"]) and _is_owned(backup, scope)


def _backups(response: Json, scope: ProjectScope) -> Json:
    return _for_members(
        _only(response, "backups", lambda one: _lists_backup(one, scope)),
        scope,
        warnings=response.get("warnings") and ["the target is damaged; tell an administrator"],
    )


def _backup_targets(response: Json, scope: ProjectScope) -> Json:
    def without_totals(target: Json) -> Json:
        target = _backup_target(target, scope)
        counts_others = "backups" in target and (scope.is_member or scope.others)
        return {**target, "backups": None} if counts_others else target

    return _each(response, "targets", without_totals)


def _backup_target(target: Json, scope: ProjectScope) -> Json:
    return _for_members(target, scope, location="")


def _backup_status(response: Json, scope: ProjectScope) -> Json:
    def without_former_project(held: Json) -> Json:
        last = held["last_good_backup"]
        is_shown = not last or (scope.allows(last["vm"]) and _is_owned(last, scope))
        return held if is_shown else {**held, "last_good_backup": None}

    shown = _only(_vms(response, scope), "uncovered", scope.lists)
    shown = _only(_backup_targets(shown, scope), "backups", lambda one: _lists_backup(one, scope))
    shown = _each(shown, "vms", lambda vm: _each(vm, "targets", without_former_project))
    problems = shown["problems"] and ["a target or a node has a problem; tell an administrator"]
    is_ok = not problems and all(vm["state"] == "ok" for vm in shown["vms"])
    return _for_members({**shown, "ok": is_ok}, scope, problems=problems)


def _backup_schedules(response: Json, scope: ProjectScope) -> Json:
    def is_shown(schedule: Json) -> bool:
        if SEPARATOR in schedule["name"]:
            return scope.lists(schedule["name"])
        # One without a project covers the VMs of all.
        is_general = schedule["all"] or schedule.get("tags") or not schedule["vms"]
        return bool(is_general or any(map(scope.lists, schedule["vms"])))

    def with_own_vms(schedule: Json) -> Json:
        shown = _only(schedule, "vms", scope.allows)
        if by_id := shown.get("vms_by_id"):
            own = {id: name for id, name in by_id.items() if scope.allows(name)}
            shown = {**shown, "vms_by_id": own}
        # The problems of a members' schedule name nothing outside its project.
        return shown if shown.get("by_members") else _for_members(shown, scope, problems=[])

    return _each(_only(response, "schedules", is_shown), "schedules", with_own_vms)


def _site_status(response: Json, scope: ProjectScope) -> Json:
    """The copies of other sites, the links and the protections belong to no project."""
    shown = _only(response, "sent away", lambda one: scope.lists(one["name"]))
    if scope.usable is None:
        return _only(shown, "held", lambda one: scope.lists(one["name"]))

    def without_cause(copy: Json) -> Json:
        return {**copy, "why": copy["why"] and "an administrator can see why", "holder": None}

    is_ok = not any(
        one["state"] in ("late", "failing") or one.get("lacks_grant") for one in shown["sent"]
    )
    hidden: Json = {key: [] for key in ("sites", "protections", "held", "problems")}
    return {**_each(shown, "sent", without_cause), **hidden, "ok": is_ok}


def _former_names(response: Json, scope: ProjectScope) -> Json:
    def without_foreign_vm(former: Json) -> Json:
        is_shown = former["vm"] and scope.allows(former["vm"])
        return former if is_shown else {**former, "vm": None, "vm_id": None, "vm_created_at": None}

    shown = _only(
        response,
        "names",
        lambda one: scope.lists_former_name(one["name"], one["vm"], one["vm_created_at"]),
    )
    return _each(shown, "names", without_foreign_vm)


def _projects(response: Json, scope: ProjectScope) -> Json:
    """Also with a current project: this is the list to choose one from."""
    return _only(response, "projects", lambda one: scope.may_use(one["name"]))


def _tokens(response: Json, scope: ProjectScope) -> Json:
    def is_shown(token: Json) -> bool:
        projects = projects_in(token["resources"]) or [DEFAULT_PROJECT]
        return scope.listed is None or not scope.listed.isdisjoint(projects)

    return _only(response, "tokens", is_shown)


def _as_in_list(
    view: Callable[[Json, ProjectScope], Json], key: str, kind: Missing, listing: str
) -> Callable[[Json, ProjectScope], Json]:
    """Return the filter of one item of the list *key*. What *view* would leave out is missing."""

    def filter_item(item: Json, scope: ProjectScope) -> Json:
        shown: list[Json] = view({key: [item]}, scope)[key]
        return only(shown, kind, item["name"], listing)

    return filter_item


VIEWS: Final[Mapping[str, Callable[[Json, ProjectScope], Json] | None]] = {
    "named": _named,
    "all": None,
    "vms": _vms,
    "vm_checks": _vm_checks,
    "former_names": _former_names,
    "plan": None,  # The planner leaves out the VMs of other projects.
    "task": _task,
    "tasks": _tasks,
    "events": _events,
    "trash": _trash,
    "replicas": _replicas,
    "image": _image,
    "images": _images,
    "network": _network,
    "networks": _networks,
    "pool": _as_in_list(_pools, "pools", "pool", "novacron pool"),
    "pools": _pools,
    "node": _as_in_list(_nodes, "nodes", "node", "novacron nodes"),
    "nodes": _nodes,
    "status": _status,
    "alerts": _alerts,
    "backups": _backups,
    "backup_target": _backup_target,
    "backup_targets": _backup_targets,
    "backup_status": _backup_status,
    "backup_schedule": _as_in_list(
        _backup_schedules, "schedules", "backup_schedule", "novacron backup schedule"
    ),
    "backup_schedules": _backup_schedules,
    "site_status": _site_status,
    "projects": _projects,
    "tokens": _tokens,
}
"""The filters that a declaration can name."""
