"""Keeps generated requests from ending the run, and points most of them at things that exist."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from tests.api.vm_layer import SMALL_VM

if TYPE_CHECKING:  # Its import changes Hypothesis for the whole process.
    from schemathesis import Case

_BOOTS = "boots a guest"
NOT_CALLED = {
    "cluster.shutdown": "ends the node",
    "cluster.recover": "restarts the cluster state that the later calls need",
    "node.address.set": "moves the node's listeners",
    "cluster.data_network.set": "moves the node's listeners",
    **dict.fromkeys(("source.scan", "source.add", "source.edit"), "connects to the given host"),
    "alert.receiver.add": "connects to the given host",
    "ml.train": "computes for as long as its traces ask",
    **dict.fromkeys(("vm.start", "vm.restart", "node.doctor", "cluster.test"), _BOOTS),
    **dict.fromkeys(("saved.volumes", "saved.folder"), _BOOTS),
}
"""These are only sent without a valid token."""

COSTLY = {
    # These run restic several times.
    *("backup.create", "backup.replace", "backup.restore", "backup.restore_all", "backup.verify"),
    "backup.target.prune",
    # These hash a password, or have the user made again, which does.
    *("login.password", "user.add", "user.reset", "user.remove"),
    "image.import",  # It waits between its attempts.
    "vm.export",  # It runs qemu-img for each disk.
}
"""These get a sixth of the requests."""

REMOVING = {"project.rename", "site.revoke", "trash.restore"}
"""Like deletions and edits, these can take away what their path names."""

FORCED: dict[str, dict[str, object]] = {
    # These would boot a guest.
    **{name: {"start": False} for name in ("vm.create", "vm.clone")},
    "backup.verify": {"boot": False},
    "backup.restore": {"live": False},
    # These would wait for news.
    **{name: {"wait": 0} for name in ("task.read", "event.list", "cluster.event.list")},
}
"""Fields that every request of an operation gets, valid or not."""


PLAUSIBLE: dict[str, dict[str, object]] = {
    **dict.fromkeys(("vm.create", "vm.create.plan"), SMALL_VM),
    **{name: {"bridge": "br0", "vlan": 3} for name in ("network.create", "network.create.plan")},
    "vm.nic.add": {"network": "back"},
    "backup.restore": {"name": "restored"},
    "vm.firewall.add": {"traffic": "tcp:22"},
    "backup.schedule.set": {"at": "02:00", "tags": ["none"]},
}
"""Fields of aimed requests, for operations that refuse nearly all that their schema admits."""


def force(case: Case, name: str) -> None:
    """Give *case* the :data:`FORCED` fields of the operation *name*."""
    if fields := FORCED.get(name):
        if case.method.upper() == "GET":
            case.query = {**(case.query or {}), **fields}
        elif isinstance(case.body, dict):
            case.body = case.body | fields
        elif not isinstance(case.body, list | str | int | float | None):  # It has no body.
            case.body, case.media_type = dict(fields), "application/json"


def _with_integers(value: Any) -> Any:
    """JSON Schema lets an integer be written as 2.0, which the node refuses."""
    if isinstance(value, dict):
        return {key: _with_integers(one) for key, one in value.items()}
    if isinstance(value, list):
        return [_with_integers(one) for one in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def aim(case: Case, name: str, names: Mapping[str, Any]) -> None:
    """Replace the generated references of *case* by the *names* of what exists, by field."""

    def aimed(fields: Mapping[str, Any]) -> dict[str, Any]:
        return {key: names.get(key, value) if value else value for key, value in fields.items()}

    case.path_parameters = {key: names.get(key, one) for key, one in case.path_parameters.items()}
    case.query = aimed(case.query or {})
    if isinstance(case.body, dict):
        case.body = aimed(_with_integers(case.body)) | PLAUSIBLE.get(name, {})
    # Any generated node, project or precondition would have the call refused before its handler.
    case.headers.clear()
