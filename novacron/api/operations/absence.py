"""Checks a not-found error before a client gets it.

A program that reads 404 forgets the resource and creates another. But most handlers look only at
this node's replica of the cluster's records, and a VM may migrate while a call is on its way to it.
Whether a node that is down has the VM or the image is decided where those are looked up.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.api.logins.member_tokens import MEMBER_TOKENS
from novacron.api.logins.records import GROUPS, LOGINS, USERS
from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.cluster.tokens.state_tokens import API_TOKENS
from novacron.errors import Missing, NotFoundError, missing_of
from novacron.monitoring.alerts.records import RECEIVERS
from novacron.orchestration.backups.records import MEMBER_SCHEDULES, SCHEDULES, TARGETS
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.orchestration.networks.records import NETWORKS
from novacron.orchestration.sites.copies.records import COPIES
from novacron.orchestration.sites.protection.records import PROGRESS, PROTECTIONS
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    from novacron.api.operations.operation import Response, Services
    from novacron.cluster.collections.collection import Collection

QUORUM_SECONDS: Final = hang_timeout(3.0)

_RECORDS: Final[Mapping[Missing, tuple[Collection[Any], ...]]] = {
    "alert_receiver": (RECEIVERS,),
    "backup_schedule": (PROJECTS, SCHEDULES, MEMBER_SCHEDULES),
    "backup_target": (TARGETS,),
    "grant": (PROJECTS, USERS),
    "group": (PROJECTS, GROUPS),
    "login": (USERS, LOGINS),
    "network": (NETWORKS,),
    "project": (PROJECTS,),
    "site": (PAIRINGS,),
    "site_copy": (COPIES, PROGRESS),
    "site_protection": (PROTECTIONS,),
    "token": (API_TOKENS, MEMBER_TOKENS),
    "user": (USERS,),
}
"""The collections by which a handler decides that a thing of each kind does not exist."""


async def confirmed(
    error: NotFoundError,
    services: Services,
    repeat: Callable[[], Awaitable[Response]],
    *,
    follows_vm: bool,
) -> Response:
    """Raise *error* if it is certain. Otherwise *repeat* the call, which has changed nothing.

    So a handler must never raise a not-found error once it has made its change.
    *follows_vm*: whether the call goes to whichever node has its VM.
    Raises StateUnavailableError if only a quorum could tell, and there is none.
    """
    cluster = ClusterRecords(services.state)
    fetched: set[Missing] = set()
    # Each kind once: a new site that this node has just learned of may have a new protection.
    while cluster.is_in_cluster and (kind := missing_of(error)["missing"]) not in fetched:
        fetched.add(kind)
        if kind in _RECORDS:
            await _fetch(cluster, kind)
        elif not (kind == "vm" and follows_vm):
            break
        try:
            return await repeat()
        except NotFoundError as again:
            error = again
    raise error


async def _fetch(cluster: ClusterRecords, kind: Missing) -> None:
    try:
        for collection in _RECORDS[kind]:
            await (await cluster.loaded(QUORUM_SECONDS)).fetch(collection, within=QUORUM_SECONDS)
    except StateError as exc:
        raise StateUnavailableError(
            f"cannot tell whether the {kind.replace('_', ' ')} exists",
            why=f"this node has no record of it, and cannot ask a quorum: {exc.why or exc.what}",
            remedy="try again; `novacron cluster status` shows which voters to bring back",
        ) from exc
