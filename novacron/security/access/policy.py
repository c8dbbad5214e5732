"""The role check: :data:`RULES` says which role each action needs, and :func:`decide` applies it.

``api/rest/gate.py`` calls it for every call by REST, gRPC and WebSocket, and
``network/authorization.py`` for every request of a peer. A call that one node passes on
is checked again by the node that answers.

Each row in ``api/operations`` names its action; a peer's request is an action by its own name. An
action without a rule is denied.

A token may be narrowed to *resources* (:mod:`novacron.security.access.resources`). If it names
tenants, it reaches only those tenants, and likewise for directories. An action that concerns none of
the kinds it names is denied, except for reading what any viewer may see of the node. So a kind of
resource that is added later is closed to older narrowed tokens.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.record import Record
from novacron.security.access.resources import is_narrowed, matches
from novacron.security.access.roles import Principal, Role


class Rule(Record):
    """The role that an action needs."""

    role: Role | None
    """The least role of a person or program; None: no such role will do."""
    node: bool = False
    """Whether a node's certificate will do. Nodes are on no ladder: each rule says."""
    changes: bool = False
    """Whether it changes something, and so is in the audit log before it is done."""
    resources: tuple[str, ...] = ()
    """The kinds of resource it concerns, of :data:`novacron.security.access.resources.KINDS`; none: the node
    as a whole."""


_TRANSFER = ("tenant", "directory")
"""A transfer concerns the tenant that owns the files, and their directory on this node."""

RULES: dict[str, Rule] = {
    "status.read": Rule(Role.VIEWER, node=True),
    "health.read": Rule(Role.VIEWER, node=True),
    "access.read": Rule(Role.VIEWER, node=True),
    "components.read": Rule(Role.VIEWER),
    "boot.read": Rule(Role.VIEWER),
    "alert.read": Rule(Role.VIEWER),
    "alert.test": Rule(Role.OPERATOR, changes=True),
    # Addresses, paths and references to secrets: not secret, but a map for an intruder.
    "configuration.read": Rule(Role.OPERATOR),
    "environment.read": Rule(Role.VIEWER),
    "environment.refresh": Rule(Role.OPERATOR, changes=True),
    "peers.read": Rule(Role.VIEWER),
    "cluster.read": Rule(Role.VIEWER),
    # A change as far as the audit log goes: it gives out the specs of all VMs.
    "cluster.backup": Rule(Role.ADMIN, changes=True),
    "cluster.restore": Rule(Role.ADMIN, changes=True),
    "cluster.recover": Rule(Role.ADMIN, changes=True),
    "dwcp.read": Rule(Role.VIEWER),
    "mode.read": Rule(Role.VIEWER),
    "transfer.read": Rule(Role.VIEWER, resources=_TRANSFER),
    # An operator, within dwcp.amst.directories. Reading or writing any file of the host is an
    # administrator's business; the handler looks, because the path is in the body.
    "transfer.start": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.pause": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.resume": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.cancel": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    "transfer.limit": Rule(Role.OPERATOR, changes=True, resources=_TRANSFER),
    # Machines, images and tasks. Reaching into a guest (console, exec, port) and taking a copy of its
    # disks away are changes: they are on record when they begin and when they end.
    "vm.read": Rule(Role.VIEWER),
    "vm.log": Rule(Role.OPERATOR),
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
            "clone",
            "migrate",
            "recover",
            "disk.add",
            "disk.resize",
            "disk.remove",
            "exec",
            "console",
            "connect",
            "export",
        )
    },
    "replica.clone": Rule(Role.OPERATOR, changes=True),
    "replica.delete": Rule(Role.OPERATOR, changes=True),
    "trash.restore": Rule(Role.OPERATOR, changes=True),
    "trash.purge": Rule(Role.OPERATOR, changes=True),
    "image.read": Rule(Role.VIEWER),
    "image.import": Rule(Role.OPERATOR, changes=True),
    "pool.check": Rule(Role.OPERATOR, changes=True),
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
    "cluster.rebalance": Rule(Role.OPERATOR, changes=True),
    "node.remove": Rule(Role.OPERATOR, changes=True),
    "audit.read": Rule(Role.ADMIN),
    "token.read": Rule(Role.ADMIN),
    "token.create": Rule(Role.ADMIN, changes=True),
    "token.revoke": Rule(Role.ADMIN, changes=True),
    "token.rotate": Rule(Role.ADMIN, changes=True),
    # Numbers, times and hashes: an auditor who checks a log needs no further rights.
    "anchors.read": Rule(Role.VIEWER),
    # For join tokens alone, and all that they are for.
    "node.join": Rule(Role.JOIN, changes=True),
    "join_token.create": Rule(Role.ADMIN, changes=True),
    "certificate.renew": Rule(Role.ADMIN, changes=True),
    "certificate.revoke": Rule(Role.ADMIN, changes=True),
    # Between nodes: who knows the newer list of revoked certificates, and a node's own renewal. The
    # list is signed by the authority, so that it is no matter who passes it on.
    "trust.state": Rule(None, node=True),
    "trust.crl": Rule(None, node=True),
    "trust.authority": Rule(None, node=True),
    "trust.sign": Rule(None, node=True, changes=True),
    # The handlers give the CA key only to a voter, and take only records that the CA key has signed.
    "trust.holder": Rule(None, node=True),
    "trust.key": Rule(None, node=True, changes=True),
    "trust.issued": Rule(None, node=True, changes=True),
    # Which nodes each of the two knows; and that its id is in use by another one as well.
    "peers.members": Rule(None, node=True),
    "peers.in_use": Rule(None, node=True),
    # Whether a third node answers a ping, before it is removed.
    "peers.probe": Rule(None, node=True),
    # The state that nodes share. What an operator asked for is on record at the node that was asked; what
    # nodes write themselves, heartbeats among it, is too much for a log. Who keeps it is a change.
    "state.about": Rule(None, node=True),
    "state.read": Rule(None, node=True),
    "state.write": Rule(None, node=True),
    "state.watch": Rule(None, node=True),
    "state.gossip": Rule(None, node=True),
    "state.rest": Rule(None, node=True),
    "state.seat": Rule(None, node=True, changes=True),
    # Which cached values have changed: the worst a peer can cause is a reload.
    "cache.changed": Rule(None, node=True),
    # Which authorities are trusted, signed by them; and, signed by each node, that it trusts them.
    "trust.roots": Rule(None, node=True),
    "trust.report": Rule(None, node=True),
    # What peers ask for. A transfer or a link is a change once, when it begins or is ended by the
    # peer; what is said in between belongs to it.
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
    # A machine that moves: the node it leaves asks, the one it comes to decides. Taking it over is the
    # change; what leads there is a task of that node's.
    "vm.offer": Rule(None, node=True),
    "vm.spec_version": Rule(None, node=True),
    "vm.prepare": Rule(None, node=True, changes=True),
    "vm.take": Rule(None, node=True, changes=True),
    "vm.history": Rule(None, node=True),
    "vm.console_log": Rule(None, node=True),
    "vm.found": Rule(None, node=True),
    "vm.leaving": Rule(None, node=True),
    "vm.withdraw": Rule(None, node=True, changes=True),
    "vm.room": Rule(None, node=True),
    "vm.return": Rule(None, node=True, changes=True),
    # The node of a machine keeps its replica on another one. The stream of each round is recorded.
    "replica.begin": Rule(None, node=True),
    "replica.find": Rule(None, node=True),
    "replica.drop": Rule(None, node=True, changes=True),
    # What a host has and which machines are on it; and what follows the beginning of a long answer.
    "host.read": Rule(None, node=True),
    "host.versions": Rule(None, node=True),
    # Whether a pool is mounted, and whether two nodes share its storage.
    "pool.identity": Rule(None, node=True),
    "pool.probe": Rule(None, node=True),
    # An image, for a machine that is made on the node that asks.
    "image.send": Rule(None, node=True),
    # The two steps of deleting an image in the cluster; the node that was asked for it keeps the audit record.
    "image.hold": Rule(None, node=True),
    "image.release": Rule(None, node=True),
    "peers.rest": Rule(None, node=True),
    # A call that another node was asked for. The one that answers judges the caller and records what is
    # done as if he had asked there: these say only that nodes may pass calls on.
    "vm.obstacles": Rule(None, node=True),
    "operation.call": Rule(None, node=True),
    "operation.stream": Rule(None, node=True),
}


class Decision(Record):
    allowed: bool
    action: str
    why: str
    """The rule that decided, as a sentence for people."""
    remedy: str = ""


def decide(
    principal: Principal,
    action: str,
    resources: Collection[str] | None = None,
    rules: Mapping[str, Rule] | None = None,
) -> Decision:
    """Whether *principal* may do *action*.

    Args:
      resources: ``kind:name`` of everything it is done to; None: not known yet. An action that
        concerns resources is decided a second time, once they are.
    """
    rule = (RULES if rules is None else rules).get(action)
    if rule is None:
        return Decision(
            False, action, f"no rule allows {action}", "`novacron access list` has what there is"
        )
    by_role = _by_role(principal.role, action, rule)
    if not by_role.allowed or not is_narrowed(principal.resources):
        return by_role
    return _by_resource(principal.resources, action, rule, resources, by_role)


def _by_role(role: Role, action: str, rule: Rule) -> Decision:
    allowed = rule.node if role is Role.NODE else rule.role is not None and role.allows(rule.role)
    if allowed:
        return Decision(True, action, f"{action} is allowed for the role {role}", "")
    remedy = (
        f"use a token with the role {rule.role.value}"
        if rule.role is not None
        else "only another node may ask for it, over a session"
    )
    return Decision(False, action, f"{action} is not allowed for the role {role.value}", remedy)


def _by_resource(
    patterns: Collection[str],
    action: str,
    rule: Rule,
    resources: Collection[str] | None,
    by_role: Decision,
) -> Decision:
    narrowed = "the caller is narrowed to " + (", ".join(patterns) or "nothing")
    remedy = "use a token for this resource, or one that is not narrowed"
    if not rule.resources:
        if not rule.changes and rule.role is Role.VIEWER:
            return by_role
        return Decision(False, action, f"{narrowed}, and {action} concerns the whole node", remedy)
    kinds = [kind for kind in rule.resources if is_narrowed(tuple(patterns), kind)]
    if not kinds:
        of = " or ".join(rule.resources)
        return Decision(False, action, f"{narrowed}, and {action} takes a {of}", remedy)
    if resources is None:
        return by_role
    for kind in kinds:
        concerned = [name for name in resources if name.startswith(f"{kind}:")]
        if not concerned:
            return Decision(
                False, action, f"{narrowed}, and whose {kind} is concerned is not known", remedy
            )
        for name in concerned:
            if not any(matches(pattern, name) for pattern in patterns):
                return Decision(
                    False, action, f"{narrowed}, which {name[:200]} is not among", remedy
                )
    return Decision(True, action, f"{by_role.why}, and so is what it is narrowed to")
