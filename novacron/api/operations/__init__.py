"""Every operation of a node. REST, OpenAPI, gRPC and calls forwarded by other nodes read this table.

To add an operation:

1. Write its handler in the module of its subject, under ``@operation(name, route)``; ``vms.py`` has
   examples. A new module's group goes into ``_GROUPS`` below.
2. Declare the request in ``requests.py`` (about VMs: ``novacron/orchestration/frame/requests.py``) and
   the response in ``novacron/responses/``. The handler's annotations name both.
3. If its action is new, give it a role in ``novacron/security/access/policy.py``, with
   ``changes=True`` unless the method is GET.
4. Below ``@operation``, declare it ``@closed()`` to the members of projects, or open it with
   ``@members(fields)``.
5. If it changes a VM or what VMs rely on, plan it in :mod:`novacron.api.operations.plans`.
6. Run ``make docs``, which extends ``novacron.proto``. For a command see :mod:`novacron.cli`.

Every boot imports this package, so it imports no Pydantic records.
"""

from __future__ import annotations

from novacron.api.operations.added_pools import AddedPoolAdministration
from novacron.api.operations.alerts import Alerts
from novacron.api.operations.backups import BackupAdministration, BackupOperations
from novacron.api.operations.cluster import Cluster
from novacron.api.operations.cluster_activity import ClusterActivity
from novacron.api.operations.cluster_shutdown import Shutdown
from novacron.api.operations.directory import LdapDirectory
from novacron.api.operations.images import Images
from novacron.api.operations.models import Models
from novacron.api.operations.networks import Firewalls, Networks, Nics
from novacron.api.operations.node import Addresses, Node
from novacron.api.operations.operation import Operation, Services
from novacron.api.operations.people import Logins, Users
from novacron.api.operations.placement import Placement
from novacron.api.operations.plans import with_plans
from novacron.api.operations.projects import ProjectOperations
from novacron.api.operations.provider import IdentityProvider
from novacron.api.operations.replicas import Replicas
from novacron.api.operations.saved_files import SavedFileOperations
from novacron.api.operations.shared_state import SharedState
from novacron.api.operations.site_copies import SiteCopyOperations
from novacron.api.operations.site_migration import SiteMigrationOperations
from novacron.api.operations.site_pairings import SitePairings
from novacron.api.operations.site_recovery import SiteRecoveryOperations
from novacron.api.operations.sources import SourceAdministration, SourceImportOperations
from novacron.api.operations.status import Status
from novacron.api.operations.tasks import Tasks
from novacron.api.operations.tokens import OwnTokens, Tokens, UserTokens
from novacron.api.operations.transfers import Transfers
from novacron.api.operations.trash import Trash
from novacron.api.operations.trust import Trust
from novacron.api.operations.usage import Usage
from novacron.api.operations.vms import VmOperations

__all__ = ["Operation", "build_table"]

_GROUPS = (
    Status,
    Alerts,
    Transfers,
    Tokens,
    OwnTokens,
    UserTokens,
    Logins,
    Users,
    IdentityProvider,
    LdapDirectory,
    Trust,
    VmOperations,
    Nics,
    Firewalls,
    Networks,
    Images,
    Replicas,
    SiteCopyOperations,
    SiteRecoveryOperations,
    SiteMigrationOperations,
    Trash,
    Usage,
    BackupOperations,
    BackupAdministration,
    SavedFileOperations,
    SourceAdministration,
    SourceImportOperations,
    AddedPoolAdministration,
    ProjectOperations,
    SitePairings,
    Tasks,
    Node,
    Addresses,
    Cluster,
    ClusterActivity,
    Shutdown,
    Placement,
    Models,
    SharedState,
)


def build_table(services: Services) -> tuple[Operation, ...]:
    """Return all API operations, with their handlers bound to *services*."""
    declared = (operation for group in _GROUPS for operation in group(services).table())
    return tuple(with_plans(declared, services))
