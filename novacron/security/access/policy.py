"""Role-based authorization: :func:`decide` checks the role that :data:`RULES` requires.

``api/gate.py`` calls it for every REST, gRPC and WebSocket call, and
``network/authorization.py`` for every peer request. A forwarded call is checked again by the node
that handles it.

Each row in ``api/operations`` names its action; the action of a peer request is its method name. An
action without a rule is denied.

A token may be restricted to *resources* (:mod:`novacron.security.access.resources`): to certain
tenants or directories. An action that involves none of the kinds the token names is denied, except
for viewer-level reads of the node. A resource kind added later is therefore closed to existing
restricted tokens.

The member of a project is denied every operation that does not declare itself open to members.
``api/projects`` then confines the call to the member's projects.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.record import Record
from novacron.security.access.resources import is_member, is_restricted, matches, projects_in
from novacron.security.access.roles import Principal, Role


class Rule(Record):
    """The role that an action needs."""

    role: Role | None
    """The minimum role of an API client; None denies all API clients."""
    node: bool = False
    """Whether a node certificate is accepted. The node role is outside the role hierarchy."""
    changes: bool = False
    """Whether the action changes state, and so is audited before it runs."""
    resources: tuple[str, ...] = ()
    """The resource kinds involved (see ``resources.KINDS``); empty means the whole node."""


_TRANSFER = ("tenant", "directory")  # the files' owner, and their directory on this node

RULES: dict[str, Rule] = {
    "status.read": Rule(Role.VIEWER, node=True),
    "health.read": Rule(Role.VIEWER, node=True),
    "access.read": Rule(Role.VIEWER, node=True),
    "components.read": Rule(Role.VIEWER),
    "boot.read": Rule(Role.VIEWER),
    "alert.read": Rule(Role.VIEWER),
    "alert.test": Rule(Role.OPERATOR, changes=True),
    "alert.receiver.add": Rule(Role.ADMIN, changes=True),
    "alert.receiver.remove": Rule(Role.ADMIN, changes=True),
    # Addresses, paths and secret references are not secret, but would help an intruder.
    "configuration.read": Rule(Role.OPERATOR),
    "environment.read": Rule(Role.VIEWER),
    "environment.refresh": Rule(Role.OPERATOR, changes=True),
    "peers.read": Rule(Role.VIEWER),
    "cluster.read": Rule(Role.VIEWER),
    # Audited as a change because it exports the specs of all VMs.
    "cluster.backup": Rule(Role.ADMIN, changes=True),
    "cluster.restore": Rule(Role.ADMIN, changes=True),
    "cluster.recover": Rule(Role.ADMIN, changes=True),
    "cluster.scrub": Rule(Role.ADMIN, changes=True),
    "dwcp.read": Rule(Role.VIEWER),
    "mode.read": Rule(Role.VIEWER),
    "transfer.read": Rule(Role.VIEWER, resources=_TRANSFER),
    # Operators are confined to dwcp.amst.directories; other host paths need an administrator. The
    # handler checks this, because the path is in the request body.
    "transfer.start": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.pause": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.resume": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.cancel": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.limit": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    # VMs, images and tasks. Guest access (console, exec, port) and disk export count as changes, so
    # their start and end are audited.
    "vm.read": Rule(Role.VIEWER),
    "vm.log": Rule(Role.OPERATOR),
    "vm.cloud_init": Rule(Role.OPERATOR),
    **{
        f"vm.{verb}": Rule(Role.OPERATOR, changes=True)
        for verb in (
            "create",
            "edit",
            "delete",
            "start",
            "stop",
            "restart",
            "pause",
            "resume",
            "snapshot",
            "snapshot.delete",
            "restore",
            "revert",
            "rebuild",
            "clone",
            "migrate",
            "recover",
            "disk.add",
            "disk.resize",
            "disk.remove",
            "disk.move",
            "disk.limit",
            "cdrom.change",
            "firmware.change",
            "nic.add",
            "nic.edit",
            "nic.remove",
            "firewall.add",
            "firewall.edit",
            "firewall.remove",
            "exec",
            "console",
            "connect",
            "export",
            "files",
        )
    },
    "network.read": Rule(Role.VIEWER),
    # A network decides which bridges, VLANs and addresses of the site guests can use.
    "network.create": Rule(Role.ADMIN, changes=True),
    "network.edit": Rule(Role.ADMIN, changes=True),
    "network.delete": Rule(Role.ADMIN, changes=True),
    "project.read": Rule(Role.VIEWER),
    "project.create": Rule(Role.ADMIN, changes=True),
    "project.edit": Rule(Role.ADMIN, changes=True),
    "project.rename": Rule(Role.ADMIN, changes=True),
    "project.delete": Rule(Role.ADMIN, changes=True),
    "site.read": Rule(Role.ADMIN),
    "site.add": Rule(Role.ADMIN, changes=True),
    "site.join": Rule(Role.ADMIN, changes=True),
    "site.edit": Rule(Role.ADMIN, changes=True),
    "site.revoke": Rule(Role.ADMIN, changes=True),
    "backup.read": Rule(Role.VIEWER),
    **{
        f"backup.{verb}": Rule(Role.OPERATOR, changes=True)
        for verb in ("create", "restore", "replace", "verify", "attach", "detach")
    },
    # Whoever may delete a VM must not also be able to delete its backups, or to let them expire.
    # So an operator needs the project's permission for both, and changes only members' schedules.
    "backup.delete": Rule(Role.OPERATOR, changes=True),
    **{
        f"backup.schedule.{verb}": Rule(Role.OPERATOR, changes=True)
        for verb in ("set", "pause", "resume", "delete")
    },
    "backup.give": Rule(Role.ADMIN, changes=True),
    "backup.target.add": Rule(Role.ADMIN, changes=True),
    "backup.target.remove": Rule(Role.ADMIN, changes=True),
    "backup.target.prune": Rule(Role.ADMIN, changes=True),
    "backup.target.unlock": Rule(Role.ADMIN, changes=True),
    "backup.restore_all": Rule(Role.ADMIN, changes=True),  # creates networks
    # A source's credentials open another hypervisor, and an import stops its VMs.
    "source.read": Rule(Role.ADMIN),
    **{
        f"source.{verb}": Rule(Role.ADMIN, changes=True)
        for verb in ("scan", "add", "edit", "remove", "import")
    },
    "replica.clone": Rule(Role.OPERATOR, changes=True),
    "replica.delete": Rule(Role.OPERATOR, changes=True),
    "site.copy.read": Rule(Role.VIEWER),
    # A protection sends disks out of the cluster, and its end lets their history expire.
    **{
        f"site.{verb}": Rule(Role.ADMIN, changes=True)
        for verb in ("protect", "unprotect", "discard")
    },
    **{f"site.{verb}": Rule(Role.ADMIN, changes=True) for verb in ("test", "switch", "promote")},
    "site.migrate": Rule(Role.ADMIN, changes=True),
    "trash.restore": Rule(Role.OPERATOR, changes=True),
    "trash.purge": Rule(Role.OPERATOR, changes=True),
    "image.read": Rule(Role.VIEWER),
    # Whoever can read the image can read the VM's disk, so this must need no less than vm.export.
    "image.create": Rule(Role.OPERATOR, changes=True),
    "image.import": Rule(Role.OPERATOR, changes=True),
    "pool.add": Rule(Role.ADMIN, changes=True),
    "pool.add_shared": Rule(Role.ADMIN, changes=True),
    "pool.add_lvm": Rule(Role.ADMIN, changes=True),
    "pool.grow": Rule(Role.ADMIN, changes=True),
    "pool.unlock": Rule(Role.ADMIN, changes=True),
    "pool.metadata": Rule(Role.OPERATOR),
    "pool.restore": Rule(Role.ADMIN, changes=True),
    "pool.former_vms": Rule(Role.ADMIN),
    "pool.adopt": Rule(Role.ADMIN, changes=True),
    "pool.remove": Rule(Role.ADMIN, changes=True),
    "pool.check": Rule(Role.OPERATOR, changes=True),
    "pool.give_up": Rule(Role.OPERATOR, changes=True),
    "pool.accept": Rule(Role.OPERATOR, changes=True),
    "image.delete": Rule(Role.OPERATOR, changes=True),
    "ml.read": Rule(Role.VIEWER),
    "ml.train": Rule(Role.OPERATOR, changes=True),
    "ml.promote": Rule(Role.OPERATOR, changes=True),
    "task.read": Rule(Role.VIEWER),
    "task.cancel": Rule(Role.OPERATOR, changes=True),
    "node.cordon": Rule(Role.OPERATOR, changes=True),
    "node.drain": Rule(Role.OPERATOR, changes=True),
    "node.doctor": Rule(Role.OPERATOR, changes=True),
    "cluster.balancing.set": Rule(Role.OPERATOR, changes=True),
    "cluster.rebalance": Rule(Role.OPERATOR, changes=True),
    "cluster.shutdown": Rule(Role.ADMIN, changes=True),
    "cluster.test": Rule(Role.ADMIN, changes=True),  # creates a project, and deletes backups
    "node.remove": Rule(Role.OPERATOR, changes=True),
    "node.address.set": Rule(Role.ADMIN, changes=True),
    "node.address.remove": Rule(Role.ADMIN, changes=True),
    "cluster.cpu.set": Rule(Role.ADMIN, changes=True),
    "cluster.data_network.set": Rule(Role.ADMIN, changes=True),
    "cluster.data_network.remove": Rule(Role.ADMIN, changes=True),
    # Like the audit log, it names people and their addresses.
    "log.read": Rule(Role.ADMIN),
    "audit.read": Rule(Role.ADMIN),
    "token.read": Rule(Role.ADMIN),
    "token.create": Rule(Role.ADMIN, changes=True),
    "token.revoke": Rule(Role.ADMIN, changes=True),
    "token.rotate": Rule(Role.ADMIN, changes=True),
    "login.options": Rule(Role.ANONYMOUS),
    "login.password": Rule(Role.ANONYMOUS, changes=True),
    "login.provider": Rule(Role.ANONYMOUS, changes=True),
    # One's own logins and password. The handlers require an administrator for those of others.
    "login.read": Rule(Role.VIEWER),
    "login.revoke": Rule(Role.VIEWER, changes=True),
    "account.change": Rule(Role.VIEWER, changes=True),
    # A person's own tokens, which the handlers keep within that person's roles.
    "account.token.read": Rule(Role.VIEWER),
    **{
        f"account.token.{verb}": Rule(Role.VIEWER, changes=True)
        for verb in ("create", "rotate", "revoke")
    },
    # The node tokens that were created through the API, for the removal of their creator.
    "tokens.list": Rule(None, node=True),
    "tokens.revoke": Rule(None, node=True, changes=True),
    "user.read": Rule(Role.ADMIN),
    **{
        action: Rule(Role.ADMIN, changes=True)
        for action in (
            *("user.add", "user.edit", "user.reset", "user.remove", "grant.set", "grant.remove"),
            *("group.map", "group.unmap", "provider.set", "provider.remove"),
            *("provider.edit", "provider.test"),
            *("directory.set", "directory.edit", "directory.remove", "directory.test"),
        )
    },
    # The voter's gate authenticates, authorizes and audits the call inside.
    "login.relay": Rule(None, node=True),
    # Only sequence numbers, times and hashes, so an auditor needs no further privileges.
    "anchors.read": Rule(Role.VIEWER),
    # The only action that a join token permits.
    "node.join": Rule(Role.JOIN, changes=True),
    "join_token.create": Rule(Role.ADMIN, changes=True),
    "certificate.renew": Rule(Role.ADMIN, changes=True),
    "certificate.revoke": Rule(Role.ADMIN, changes=True),
    # CRL exchange (any peer may relay it, as the CA signs it) and renewal of one's own certificate.
    "trust.state": Rule(None, node=True),
    "trust.crl": Rule(None, node=True),
    "trust.authority": Rule(None, node=True),
    "trust.sign": Rule(None, node=True, changes=True),
    # The handlers give the CA key only to a voter, and take only records that the CA key has signed.
    "trust.holder": Rule(None, node=True),
    "trust.key": Rule(None, node=True, changes=True),
    "trust.issued": Rule(None, node=True, changes=True),
    # Membership exchange, and notice of a duplicate node id.
    "peers.members": Rule(None, node=True),
    "peers.in_use": Rule(None, node=True),
    # Ping a third node before it is removed.
    "peers.probe": Rule(None, node=True),
    "peers.heard": Rule(None, node=True),
    # Cluster state. Operator requests are audited on the node that received them; node writes such
    # as heartbeats are too frequent to audit. Membership changes are audited.
    "state.about": Rule(None, node=True),
    "state.read": Rule(None, node=True),
    "state.write": Rule(None, node=True),
    "state.watch": Rule(None, node=True),
    "state.gossip": Rule(None, node=True),
    "state.rest": Rule(None, node=True),
    "state.seat": Rule(None, node=True, changes=True),
    # The keys of the secrets in cluster records. Each handing over of a key is audited.
    "state.keys": Rule(None, node=True),
    "state.key_fetch": Rule(None, node=True, changes=True),
    "state.key_store": Rule(None, node=True, changes=True),
    # Cache invalidation: the worst a peer can cause is a reload.
    "cache.changed": Rule(None, node=True),
    # The signed CA bundle, and each node's signed report that it trusts the bundle.
    "trust.roots": Rule(None, node=True),
    "trust.report": Rule(None, node=True),
    # Transfers and links are audited when the peer starts or ends them, not for each message.
    "amst.link": Rule(None, node=True, changes=True),
    "amst.close": Rule(None, node=True),
    "amst.rdma": Rule(None, node=True),
    "amst.dictionaries": Rule(None, node=True),
    "amst.begin": Rule(None, node=True, changes=True),
    "amst.entries": Rule(None, node=True),
    "amst.dedup": Rule(None, node=True),
    "amst.blocks": Rule(None, node=True),
    "amst.have": Rule(None, node=True),
    "amst.start": Rule(None, node=True),
    "amst.drop": Rule(None, node=True, changes=True),
    "amst.skipped": Rule(None, node=True, changes=True),
    "amst.finish": Rule(None, node=True),
    "amst.end": Rule(None, node=True),
    "amst.pause": Rule(None, node=True, changes=True),
    "amst.control": Rule(None, node=True, changes=True),
    "amst.pull": Rule(None, node=True, changes=True),
    "amst.stream": Rule(None, node=True, changes=True),
    "amst.lane": Rule(None, node=True, changes=True),
    # Migration: the source requests, the destination decides. The takeover is audited; the steps
    # before it are a task on the destination.
    "vm.offer": Rule(None, node=True),
    "vm.spec_version": Rule(None, node=True),
    "vm.prepare": Rule(None, node=True, changes=True),
    "vm.take": Rule(None, node=True, changes=True),
    "vm.bitmaps": Rule(None, node=True),
    "vm.bitmaps.fetch": Rule(None, node=True),
    "vm.history": Rule(None, node=True),
    "vm.console_log": Rule(None, node=True),
    "vm.found": Rule(None, node=True),
    "vm.leaving": Rule(None, node=True),
    "vm.withdraw": Rule(None, node=True, changes=True),
    "vm.room": Rule(None, node=True),
    "vm.promises": Rule(None, node=True),
    "vm.return": Rule(None, node=True, changes=True),
    # Not audited, so that a full disk cannot keep guests from shutting down cleanly.
    "host.departure": Rule(None, node=True),
    "host.extend_lease": Rule(None, node=True),
    # The steps of `cluster shutdown` on each node.
    "shutdown.read": Rule(None, node=True),
    "shutdown.guests": Rule(None, node=True, changes=True),
    "shutdown.node": Rule(None, node=True, changes=True),
    "shutdown.cancel": Rule(None, node=True, changes=True),
    # `backup restore --all` has other nodes restore VMs, which an operator may do too.
    "restore.survey": Rule(None, node=True),
    "restore.begin": Rule(None, node=True, changes=True),
    "restore.watch": Rule(None, node=True),
    "restore.cancel": Rule(None, node=True, changes=True),
    "restore.relink": Rule(None, node=True, changes=True),
    # Replication of a VM to another node. The stream of each round is audited.
    "replica.begin": Rule(None, node=True),
    "replica.amend": Rule(None, node=True),
    "replica.find": Rule(None, node=True),
    "replica.drop": Rule(None, node=True, changes=True),
    # Where another site's copy fits, its rounds, and the end of the one that it is receiving.
    "copies.room": Rule(None, node=True),
    "copies.rounds": Rule(None, node=True),
    "copies.latest": Rule(None, node=True),
    "copies.settle": Rule(None, node=True),
    # A round before it is due. The node that got the request audits it.
    "copies.send": Rule(None, node=True),
    # A node's share of a test, switch or promotion, which the node that got the request audits.
    "site.inspect": Rule(None, node=True),
    "site.labels": Rule(None, node=True),
    **{
        f"site.step.{verb}": Rule(None, node=True)
        for verb in ("begin", "watch", "release", "end", "cancel_test")
    },
    # Whether a node could take the VM that another site is about to migrate here.
    "site.migration.fit": Rule(None, node=True),
    # A host's resources and VMs, and the remainder of a long response.
    "host.read": Rule(None, node=True),
    "host.versions": Rule(None, node=True),
    "host.probe_path": Rule(None, node=True),
    "host.time_fsync": Rule(None, node=True),
    # The host's side of `cluster test --speed`.
    **{
        f"host.load.{load}": Rule(None, node=True)
        for load in ("compute", "disk", "receive", "send")
    },
    # Whether a pool is mounted, and whether two nodes share its storage.
    "pool.identity": Rule(None, node=True),
    "pool.check_shared": Rule(None, node=True),
    "pool.probe": Rule(None, node=True),
    # Whether a host sees a volume group, and how large its device is there.
    "lvm.look": Rule(None, node=True),
    # Which versions of a volume group's metadata a host has saved, and from which LUN.
    "lvm.copies": Rule(None, node=True),
    "lvm.pool_on": Rule(None, node=True),
    # Whether a file lock on one host stops the others.
    "pool.hold_lock": Rule(None, node=True),
    "pool.try_lock": Rule(None, node=True),
    # Whether a node can use a backup target, and whether a restic of its own holds a lock there.
    "backup.probe": Rule(None, node=True),
    "backup.lock_holders": Rule(None, node=True),
    "files.offer": Rule(None, node=True),  # Whether a node can start a reader for single files.
    # Whether a node can use a Ceph pool, a source or an alert receiver that the cluster has stored.
    "ceph.try": Rule(None, node=True),
    "source.try": Rule(None, node=True),
    "alert.active": Rule(None, node=True),
    "alert.try": Rule(None, node=True),
    # A wave of imports asks whether a node takes a VM, and has that node import it.
    "source.admit": Rule(None, node=True),
    "source.share": Rule(None, node=True, changes=True),
    "source.share_cancel": Rule(None, node=True, changes=True),
    "source.share_step": Rule(None, node=True),
    # What a node has of a project that is about to be deleted.
    "project.contents": Rule(None, node=True),
    # Between the nodes of this cluster: a node that is connected to another site relays for others.
    "site.forward": Rule(None, node=True),
    "site.break": Rule(None, node=True),
    "site.reach": Rule(None, node=True),
    # Send an image for a VM that the requesting node creates.
    "image.send": Rule(None, node=True),
    # Two-phase image deletion; the node that received the request writes the audit record.
    "image.hold": Rule(None, node=True),
    "image.release": Rule(None, node=True),
    "network.survey": Rule(None, node=True),
    "network.echo": Rule(None, node=True),
    "network.listeners": Rule(None, node=True),
    "gateway.prepare": Rule(None, node=True),
    "gateway.import": Rule(None, node=True),
    "gateway.activate": Rule(None, node=True),
    "gateway.hand_over": Rule(None, node=True),
    "host.reach": Rule(None, node=True),
    "vm.expect": Rule(None, node=True),
    "vm.writes_ended": Rule(None, node=True),
    "vm.readiness": Rule(None, node=True),
    "balance.read": Rule(None, node=True),
    "balance.start": Rule(None, node=True),
    "balance.check": Rule(None, node=True),
    "balance.progress": Rule(None, node=True),
    "peers.rest": Rule(None, node=True),
    # These only let nodes forward calls; the handling node authorizes and audits the caller.
    "vm.obstacles": Rule(None, node=True),
    "operation.call": Rule(None, node=True),
    "operation.stream": Rule(None, node=True),
    "operation.once": Rule(None, node=True),
    "operation.attempt": Rule(None, node=True),
}

FREES_SPACE = frozenset(
    {"vm.delete", "vm.snapshot.delete", "vm.disk.remove", "image.delete", "trash.purge"}
    | {"replica.delete", "replica.drop", "backup.delete", "backup.target.prune"}
    | {"site.discard", "site.unprotect", "site.migrate"}
    # A repair moves orphaned files to the trash, from where they can be purged.
    | {"pool.check"}
    | {"vm.stop", "vm.pause", "task.cancel", "transfer.cancel", "amst.drop"}
    | {"vm.migrate", "vm.disk.move", "vm.withdraw", "node.cordon", "node.drain"}
    | {"cluster.shutdown", "shutdown.guests", "shutdown.node", "shutdown.cancel"}
    # A migration sends over a link, which either node may open.
    | {"amst.link"}
)
"""The actions that free space, stop a writer or move VMs away. They may use up the disk reserve."""

CONFIDENTIAL_ACTIONS = frozenset(
    {"login.password", "login.provider", "account.change", "user.add", "user.reset", "provider.set"}
    | {"provider.edit", "provider.test", "directory.set", "directory.edit"}
    | {"alert.receiver.add", "source.add", "source.edit"}
)
"""The actions that carry a password or its like, and so need TLS except on loopback."""


class Decision(Record):
    allowed: bool
    action: str
    why: str
    remedy: str = ""


def decide(
    principal: Principal,
    action: str,
    resources: Collection[str] | None = None,
    rules: Mapping[str, Rule] | None = None,
    *,
    open_to_members: bool = False,
) -> Decision:
    """Decide whether *principal* is authorized to perform *action*.

    *resources* holds the ``kind:name`` of every resource involved, or None if not yet known; the
    action is then checked again once they are.
    """
    rule = (RULES if rules is None else rules).get(action)
    if rule is None:
        return Decision(
            False,
            action,
            f"no rule allows {action}",
            "list the available actions with `novacron access list`",
        )
    by_role = _authorize_by_role(principal.role, action, rule)
    if not by_role.allowed or not is_restricted(principal.resources):
        return by_role
    if is_member(principal.resources):
        return _authorize_member(principal, action, resources, open_to_members=open_to_members)
    return _authorize_by_resource_scope(principal.resources, action, rule, resources, by_role)


def _authorize_member(
    principal: Principal, action: str, resources: Collection[str] | None, *, open_to_members: bool
) -> Decision:
    own = projects_in(principal.resources)
    restriction = f"the caller is restricted to the project{'s' * (len(own) > 1)} {', '.join(own)}"
    remedy = "ask an administrator of the cluster, or use an unrestricted token"
    if not open_to_members:
        why = f"{restriction}, but this operation is closed to the members of projects"
        return Decision(False, action, why, remedy)
    for name in projects_in(resources or ()):
        if name not in own:
            return Decision(False, action, f"{restriction}, and not {name[:200]}", remedy)
    return Decision(True, action, f"{action} is allowed, but {restriction}")


def _authorize_by_role(role: Role, action: str, rule: Rule) -> Decision:
    allowed = rule.node if role is Role.NODE else rule.role is not None and role.allows(rule.role)
    if allowed:
        return Decision(True, action, f"{action} is allowed for the role {role}", "")
    remedy = (
        f"use a token with the role {rule.role.value}"
        if rule.role is not None
        else "send this request from a cluster node over a peer session"
    )
    return Decision(False, action, f"{action} is not allowed for the role {role.value}", remedy)


def _authorize_by_resource_scope(
    patterns: Collection[str],
    action: str,
    rule: Rule,
    resources: Collection[str] | None,
    by_role: Decision,
) -> Decision:
    restriction = "the token is restricted to " + (", ".join(patterns) or "nothing")
    remedy = "use an unrestricted token, or one that covers this resource"
    if not rule.resources:
        if not rule.changes and rule.role is Role.VIEWER:
            return by_role
        return Decision(
            False, action, f"{restriction}, but {action} applies to the whole node", remedy
        )
    kinds = [kind for kind in rule.resources if is_restricted(tuple(patterns), kind)]
    if not kinds:
        of = " or ".join(rule.resources)
        return Decision(False, action, f"{restriction}, but {action} applies to a {of}", remedy)
    if resources is None:
        return by_role
    for kind in kinds:
        involved = [name for name in resources if name.startswith(f"{kind}:")]
        if not involved:
            return Decision(
                False, action, f"{restriction}, but the {kind} of this request is unknown", remedy
            )
        for name in involved:
            if not any(matches(pattern, name) for pattern in patterns):
                return Decision(
                    False, action, f"{restriction}, which does not include {name[:200]}", remedy
                )
    return Decision(True, action, f"{by_role.why}, and the resources are within the token's scope")
