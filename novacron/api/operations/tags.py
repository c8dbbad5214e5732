"""The subjects by which OpenAPI and the reference group the operations."""

from __future__ import annotations

from typing import Final

from novacron.record import Record


class Tag(Record):
    """A subject of the API, with the operations that belong to it."""

    name: str
    """Stable: generated clients name their modules and classes after it."""
    prefixes: str
    """How the names of its operations begin, in whole words. The longest prefix of any tag wins."""
    description: str


TAGS: Final = (
    Tag(
        "vms",
        "vm cluster.vm usage cluster.usage",
        "VMs: their settings, power state, migrations, clones and usage.",
    ),
    Tag("disks", "vm.disk vm.cdrom", "The disks and CD-ROM drives of a VM."),
    Tag("snapshots", "vm.snapshot vm.restore vm.revert", "The snapshots of a VM."),
    Tag(
        "networks",
        "network vm.nic vm.firewall",
        "Guest networks, and the NICs and firewall of a VM.",
    ),
    Tag("plans", "plan", "Dry runs: what a change would end, destroy or refuse."),
    Tag("images", "image cluster.image", "Disk images, ISOs and kernels that VMs are made from."),
    Tag("pools", "pool", "The storage pools that hold disks and images."),
    Tag("trash", "trash cluster.trash", "Deleted VMs and disks, until they are purged."),
    Tag("backups", "backup", "Backups, their targets and their schedules."),
    Tag("files", "saved", "Single files from backups, snapshots and the copies of another site."),
    Tag("sources", "source", "Other hypervisors, and the import of their VMs."),
    Tag("replicas", "replica", "Copies of a VM's disks on another node, for fail-over."),
    Tag("sites", "site", "Paired clusters, and the protection and recovery of VMs there."),
    Tag(
        "tasks",
        "task event cluster.task cluster.event",
        "The tasks that calls start, and the events that report changes.",
    ),
    Tag("projects", "project", "Projects, with their quotas and members."),
    Tag(
        "users",
        "user grant group provider directory",
        "Users, their grants, the identity provider and the directory, and their groups.",
    ),
    Tag("logins", "login session account whoami", "Logging in, and the caller's own account."),
    Tag("tokens", "token account.token user.token", "API tokens."),
    Tag("audit", "audit anchor cluster.audit", "The audit log."),
    Tag("alerts", "alert cluster.alert", "Alerts, their rules and their receivers."),
    Tag(
        "cluster",
        "cluster peer mode join_token certificate node.join node.list node.remove",
        "The cluster: its members, certificates, shared state, balance and shutdown.",
    ),
    Tag(
        "node",
        "node status condition version health probe component boot configuration environment log"
        " interface",
        "One node: its health, configuration, log and maintenance.",
    ),
    Tag("transfers", "transfer link dwcp", "File transfers between nodes, and their links."),
    Tag("forecasts", "ml", "The models that forecast bandwidth and lifetimes."),
)

_BY_PREFIX: Final = {prefix: tag for tag in TAGS for prefix in tag.prefixes.split()}


def tag_of(operation_name: str) -> Tag | None:
    """Return the tag of the operation or stream with this name, or None if no prefix fits."""
    prefix = operation_name
    while prefix and prefix not in _BY_PREFIX:
        prefix = prefix.rpartition(".")[0]
    return _BY_PREFIX.get(prefix)
