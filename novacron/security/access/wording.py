"""Puts a refusal into an operator's words: what was tried, why it is refused, and what to do."""

from __future__ import annotations

from typing import Final

from novacron.security.access.policy import RULES, Decision
from novacron.security.access.resources import is_member, projects_in
from novacron.security.access.roles import Principal, Role

ACTIVITIES: Final = {
    "access.read": "reading one's own roles",
    "account.change": "changing one's own password",
    "account.token.create": "creating a token",
    "account.token.read": "listing one's own tokens",
    "account.token.revoke": "revoking a token",
    "account.token.rotate": "rotating a token",
    "alert.read": "reading alerts, their rules and their receivers",
    "alert.receiver.add": "adding an alert receiver",
    "alert.receiver.remove": "removing an alert receiver",
    "alert.test": "sending a test alert",
    "anchors.read": "reading the audit log's anchors",
    "audit.read": "reading the audit log",
    "backup.attach": "attaching a backup to a VM",
    "backup.create": "backing up a VM",
    "backup.delete": "deleting a backup",
    "backup.detach": "detaching a backup from a VM",
    "backup.read": "reading backups",
    "backup.replace": "replacing a VM's disks from a backup",
    "backup.restore": "restoring a backup",
    "backup.restore_all": "restoring all backups of a target",
    "backup.schedule.delete": "deleting a backup schedule",
    "backup.schedule.pause": "pausing a backup schedule",
    "backup.schedule.resume": "resuming a backup schedule",
    "backup.schedule.set": "setting a backup schedule",
    "backup.target.add": "adding a backup target",
    "backup.target.prune": "pruning a backup target",
    "backup.target.remove": "removing a backup target",
    "backup.target.unlock": "unlocking a backup target",
    "backup.verify": "verifying a backup",
    "boot.read": "reading a node's boot reports",
    "certificate.renew": "renewing a node's certificate",
    "certificate.revoke": "revoking a node's certificate",
    "cluster.backup": "backing up the cluster state",
    "cluster.balancing.set": "changing automatic balancing",
    "cluster.data_network.remove": "removing the cluster's data network",
    "cluster.data_network.set": "setting the cluster's data network",
    "cluster.read": "reading the cluster's voters and quorum",
    "cluster.rebalance": "rebalancing the cluster",
    "cluster.recover": "recovering the cluster state",
    "cluster.restore": "restoring the cluster state",
    "cluster.scrub": "scrubbing the cluster state",
    "cluster.shutdown": "shutting the cluster down",
    "cluster.test": "testing the cluster",
    "components.read": "reading a node's components",
    "configuration.read": "reading a node's configuration",
    "dwcp.read": "reading the links between nodes",
    "environment.read": "reading a node's environment",
    "environment.refresh": "detecting a node's environment again",
    "grant.remove": "revoking a role in a project",
    "grant.set": "granting a role in a project",
    "group.map": "giving a group a role",
    "group.unmap": "taking a group's role away",
    "health.read": "reading a node's health",
    "image.delete": "deleting an image",
    "image.import": "importing an image",
    "image.read": "reading images",
    "join_token.create": "creating a join token",
    "login.options": "reading the ways to log in",
    "login.password": "logging in",
    "login.provider": "logging in through the identity provider",
    "login.read": "listing logins",
    "login.revoke": "ending a login",
    "log.read": "reading a node's log",
    "ml.promote": "changing the prediction model in use",
    "ml.read": "reading the prediction models",
    "ml.train": "training a prediction model",
    "mode.read": "reading a node's network mode",
    "network.create": "creating a guest network",
    "network.delete": "deleting a guest network",
    "network.edit": "changing a guest network",
    "network.read": "reading guest networks",
    "node.address.remove": "removing a node's second address",
    "node.address.set": "giving a node a second address",
    "node.cordon": "cordoning a node",
    "node.doctor": "running doctor on a node",
    "node.drain": "draining a node",
    "node.join": "joining the cluster",
    "node.remove": "removing a node",
    "peers.read": "reading the nodes' connections and addresses",
    "pool.accept": "accepting a storage pool",
    "pool.add": "adding a storage pool",
    "pool.add_lvm": "adding an LVM storage pool",
    "pool.add_shared": "adding a shared storage pool",
    "pool.check": "checking a storage pool",
    "pool.give_up": "giving up a storage pool",
    "pool.grow": "growing a storage pool",
    "pool.remove": "removing a storage pool",
    "pool.unlock": "unlocking a storage pool",
    "project.create": "creating a project",
    "project.delete": "deleting a project",
    "project.edit": "changing a project",
    "project.read": "reading projects",
    "project.rename": "renaming a project",
    "provider.edit": "changing the identity provider",
    "provider.remove": "removing the identity provider",
    "provider.set": "setting up the identity provider",
    "provider.test": "testing the identity provider",
    "replica.clone": "creating a VM from a replica",
    "replica.delete": "deleting a replica",
    "site.add": "adding a site",
    "site.copy.read": "reading the copies at other sites",
    "site.discard": "discarding another site's copy",
    "site.edit": "changing a site",
    "site.join": "pairing with a site",
    "site.migrate": "migrating a VM to another site",
    "site.promote": "promoting a site's copies",
    "site.protect": "protecting VMs at another site",
    "site.read": "reading the paired sites",
    "site.revoke": "revoking a site",
    "site.switch": "switching VMs to another site",
    "site.test": "testing a site's copies",
    "site.unprotect": "ending a protection at another site",
    "source.add": "adding a source",
    "source.edit": "changing a source",
    "source.import": "importing VMs from a source",
    "source.read": "reading sources and their VMs",
    "source.remove": "removing a source",
    "source.scan": "asking a host for its SSH key",
    "status.read": "reading a node's status",
    "task.cancel": "cancelling a task",
    "task.read": "reading tasks",
    "token.create": "creating an administrator's token",
    "token.read": "listing the tokens of others",
    "token.revoke": "revoking the tokens of others",
    "token.rotate": "rotating the tokens of others",
    "transfer.cancel": "cancelling a transfer",
    "transfer.limit": "limiting a transfer",
    "transfer.pause": "pausing a transfer",
    "transfer.read": "reading transfers",
    "transfer.resume": "resuming a transfer",
    "transfer.start": "starting a transfer",
    "trash.purge": "purging the trash",
    "trash.restore": "restoring from the trash",
    "user.add": "adding a user",
    "user.edit": "changing a user",
    "user.read": "reading users, groups and the identity provider",
    "user.remove": "removing a user",
    "user.reset": "resetting a user's password",
    "vm.cdrom.change": "changing a VM's ISO",
    "vm.clone": "cloning a VM",
    "vm.cloud_init": "reading a VM's cloud-init data",
    "vm.connect": "connecting to a VM's port",
    "vm.console": "opening a VM's console",
    "vm.create": "creating a VM",
    "vm.delete": "deleting a VM",
    "vm.disk.add": "adding a disk",
    "vm.disk.limit": "changing a disk's I/O limits",
    "vm.disk.move": "moving a disk",
    "vm.disk.remove": "removing a disk",
    "vm.disk.resize": "resizing a disk",
    "vm.edit": "changing a VM",
    "vm.exec": "running a command in a guest",
    "vm.export": "exporting a VM",
    "vm.firewall.add": "adding a firewall rule",
    "vm.firewall.edit": "changing a VM's firewall",
    "vm.firewall.remove": "removing a firewall rule",
    "vm.firmware.change": "changing a VM's firmware",
    "vm.log": "reading a VM's console log",
    "vm.migrate": "migrating a VM",
    "vm.nic.add": "adding a NIC",
    "vm.nic.edit": "changing a NIC",
    "vm.nic.remove": "removing a NIC",
    "vm.pause": "pausing a VM",
    "vm.read": "reading VMs",
    "vm.recover": "recovering the VMs of a lost node",
    "vm.restart": "restarting a VM",
    "vm.restore": "restoring a snapshot",
    "vm.resume": "resuming a VM",
    "vm.revert": "restoring a snapshot without the trash",
    "vm.snapshot": "taking a snapshot",
    "vm.snapshot.delete": "deleting a snapshot",
    "vm.start": "starting a VM",
    "vm.stop": "stopping a VM",
    # Operations that the phrase of their action would misname.
    "alert.receiver.list": "reading the alert receivers",
    "alert.rules": "reading the alert rules",
    "cluster.forecast": "reading the fail-over forecast",
    "cluster.shutdown.cancel": "cancelling the cluster's shutdown",
    "condition.read": "reading a node's condition",
    "node.capacity": "reading a node's capacity",
    "node.uncordon": "uncordoning a node",
    "node.undrain": "undraining a node",
    "node.usage": "reading a node's usage",
    "site.rounds": "reading the rounds of a site's copy",
    "vm.import": "importing a VM",
    "vm.name.release": "releasing a VM's former name",
}
"""By action or operation, what completes "… is not allowed"."""

_OWN_TOKENS: Final = "manage your own project tokens with `novacron token`, on the web page, or at /api/v1/account/tokens"


def refusal(principal: Principal, decision: Decision, operation: str = "") -> tuple[str, str, str]:
    """Return what failed, why, and what to do, for a *decision* that refuses *principal*."""
    action = decision.action
    what = f"{ACTIVITIES.get(operation) or ACTIVITIES.get(action, action)} is not allowed"
    needed = RULES[action].role if action in RULES else None
    if needed not in (Role.VIEWER, Role.OPERATOR, Role.ADMIN) or needed is None:
        return what, decision.why, decision.remedy
    is_person = principal.kind == "user"
    who = principal.name if is_person else f"the {principal.kind}".replace("join", "join token")
    if not principal.role.allows(needed):
        lacking = f"the role {needed}"
    elif is_member(principal.resources):
        lacking = f"the role {needed} in the whole cluster"
    else:
        return what, decision.why, decision.remedy  # Its tenants or directories do not cover it.
    why = f"it needs {lacking}, and {who} has the role {principal.role}{_where(principal)}"
    if is_person and action.startswith("token."):
        return what, why, _OWN_TOKENS
    if is_person:
        return what, why, "ask an administrator to do it, or to give you that role"
    return what, why, f"use a token or a login with {lacking}, or ask an administrator"


def _where(principal: Principal) -> str:
    projects = projects_in(principal.resources)
    if not projects:
        return ""
    return f" in project{'s' * (len(projects) > 1)} {', '.join(projects)}"
