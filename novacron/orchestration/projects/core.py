"""What a VM takes and needs of its project, and the reasons for refusing it. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from novacron.orchestration.frame.records.projects import (
    HostAccess,
    Project,
    Quota,
    usual_max_cpu_shares,
)
from novacron.parsing.project_names import project_of
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.vm.errors import ProjectQuotaError, ProjectRuleError, VmNotFoundError
from novacron.vm.settings import DEFAULT_CPU_SHARES
from novacron.vm.spec import Disk, Nic, Vm

_OPTIONS: Final = {
    "vms": "--vms",
    "cpus": "--cpus",
    "memory_bytes": "--memory",
    "disk_bytes": "--disk",
}
_HOST_MODELS: Final = frozenset({"host", "max"})
_HOST_FLAGS: Final = frozenset({"vmx", "svm", "pmu", "host-cache-info", "host-phys-bits"})
"""Nested virtualisation, performance counters, and facts about the host's processor."""
_REMOVED_DISK: Final = ("disk-remove", "disk")
"""The reason and scope of its entry in the trash."""


class Use(Record):
    vms: int = 0
    cpus: int = 0
    memory_bytes: int = 0
    disk_bytes: int = 0

    def plus(self, other: Use) -> Use:
        return Use(*(a + b for a, b in zip(self, other, strict=True)))

    def beyond(self, other: Use) -> Use:
        """Return by how much each figure exceeds that of *other*."""
        return Use(*(max(0, a - b) for a, b in zip(self, other, strict=True)))

    def at_least(self, other: Use) -> Use:
        return self.plus(other.beyond(self))


NOTHING: Final = Use()


def use_of(vm: Vm) -> Use:
    """A removed disk counts while it is in the trash. No stored figure makes room for others."""
    attached = {disk.id for disk in vm.disks}
    present = [*vm.disks]
    replaced: list[Disk] = []
    for one in vm.snapshots:
        if one.displaced and one.hardware:
            if (one.displaced.reason, one.displaced.scope) != _REMOVED_DISK:
                replaced += one.hardware.disks
            # A disk that returns from the trash takes the id of its entry.
            elif one.id not in attached:
                present += (disk for disk in one.hardware.disks if disk.id not in attached)
    disks = _disk_bytes(
        [(one.id, one.name, one.size_bytes) for one in present if one.kind == "disk"],
        [(one.id, one.name, one.size_bytes) for one in replaced if one.kind == "disk"],
    )
    disks += _thick_bytes(vm)
    return Use(1, max(0, vm.cpus), max(0, vm.memory_bytes), disks)


def use_of_spec(spec: Mapping[str, Any]) -> Use:
    """Like :func:`use_of`, for a VM in the catalog, which would be slow to parse."""
    present = [*spec.get("disks", ())]
    replaced: list[Mapping[str, Any]] = []
    attached = {disk["id"] for disk in present}
    for one in spec.get("snapshots", ()):
        if (marker := one.get("displaced")) and one["hardware"]:
            if (marker["reason"], marker["scope"]) != _REMOVED_DISK:
                replaced += one["hardware"]["disks"]
            elif one["id"] not in attached:
                present += (disk for disk in one["hardware"]["disks"] if disk["id"] not in attached)
    disks = _disk_bytes(
        [(one["id"], one["name"], one["size_bytes"]) for one in present if one["kind"] == "disk"],
        [(one["id"], one["name"], one["size_bytes"]) for one in replaced if one["kind"] == "disk"],
    )
    disks += sum(max(0, one.get("thick_bytes", 0)) for one in spec.get("snapshots", ()))
    return Use(1, max(0, spec.get("cpus", 1)), max(0, spec.get("memory_bytes", 0)), disks)


def _thick_bytes(vm: Vm) -> int:
    """Return what the snapshots take that have the full size of their disks."""
    return sum(max(0, one.thick_bytes) for one in vm.snapshots)


def _disk_bytes(
    present: Sequence[tuple[str, str, int]], replaced: Sequence[tuple[str, str, int]]
) -> int:
    """Sum disks, given by id, name and size: each once, at its largest. A restore frees nothing.

    A disk from a backup has a new id. So that a full project can still restore one, a *present*
    disk covers one *replaced* namesake. If it covered all, adding a disk could lower the sum.
    """
    sizes: dict[str, int] = {}
    for id, _, size in (*present, *replaced):
        sizes[id] = max(sizes.get(id, 0), size)
    present_ids = {id for id, _, _ in present}
    covered: dict[str, int] = {}
    for id, name, _ in replaced:
        if id not in present_ids:
            cover = max((sizes[one] for one, its, _ in present if its == name), default=0)
            covered[name] = max(covered.get(name, 0), min(sizes[id], cover))
    return sum(sizes.values()) - sum(covered.values())


def use_in_trash(deleted: Vm) -> Use:
    """Return what the entries of a *deleted* VM take: each of their disks once."""
    entries = [(one.displaced, one.hardware) for one in deleted.snapshots if one.displaced]
    # The last entry says why the VM is here. One that was restored may keep an earlier reason.
    if entries and entries[-1][0].reason in ("fail-over", "orphan"):
        return NOTHING  # The cluster has left these behind, and the VM may count elsewhere.
    disks = [disk for _, hardware in entries if hardware for disk in hardware.disks]
    ascending = sorted(disks, key=lambda disk: disk.size_bytes)
    sizes = {disk.id: max(0, disk.size_bytes) for disk in ascending if disk.kind == "disk"}
    return Use(disk_bytes=sum(sizes.values()) + _thick_bytes(deleted))


class Claim(Record):
    """A VM, image or network that is added to a project, or changes in it."""

    key: str
    """As in ``Reservations.held``."""
    name: str
    use: Use
    before: Use | None
    """None if it is new in the project."""
    what: str
    """The beginning of a refusal: "cannot create web"."""
    kept: Use = NOTHING
    """What stays taken although the record gives it up: by a running guest, or in the trash."""
    freed: Use = NOTHING
    """What the project stops using elsewhere: the trash that a VM is restored from."""

    @property
    def project(self) -> str:
        return project_of(self.name)

    @property
    def growth(self) -> Use:
        return self.use.beyond(self.before or NOTHING)

    def limits(self, quota: Quota) -> dict[str, int]:
        """Return the limits on the figures that grow. The others may be above theirs."""
        return {
            field: limit
            for field, growth in self.growth._asdict().items()
            if growth and (limit := getattr(quota, field)) is not None
        }

    def keeps_limited(self, quota: Quota) -> bool:
        """Return whether the change would free a limited figure that is still taken."""
        kept = self.kept.beyond(self.use)._asdict()
        return any(value and getattr(quota, field) is not None for field, value in kept.items())


def check_quota(claim: Claim, quota: Quota, used: Use, own: Use) -> None:
    """Raise ProjectQuotaError unless *claim* fits. *own* is its present share of *used*."""
    asked, used = claim.use.beyond(own), used.beyond(claim.freed)
    exceeded = {
        field: f"{_amount(field, limit)}: {_figure(field, getattr(used, field))} in use, "
        f"{_figure(field, more)} more requested"
        for field, limit in claim.limits(quota).items()
        if (more := getattr(asked, field)) and getattr(used, field) + more > limit
    }
    if exceeded:
        options = " ".join(
            f"{_OPTIONS[field]} {'SIZE' if field.endswith('_bytes') else 'N'}" for field in exceeded
        )
        trash = " (disks in `novacron trash list` count too)" if "disk_bytes" in exceeded else ""
        raise ProjectQuotaError(
            claim.what,
            why=f"project {claim.project} would exceed its quota of "
            + "; and of ".join(exceeded.values()),
            remedy=f"free some of it{trash}, or have an administrator raise the quota: "
            f"novacron project edit {claim.project} {options}",
        )


def _figure(field: str, value: int) -> str:
    return format_size(value) if field.endswith("_bytes") else str(value)


def _amount(field: str, value: int) -> str:
    if field.endswith("_bytes"):
        return f"{format_size(value)} of {field.removesuffix('_bytes')}"
    return f"{value} {'VM' if field == 'vms' else 'vCPU'}{'' if value == 1 else 's'}"


class Need(Record):
    """One setting that a project may have to permit."""

    subject: str
    """For messages: "the bridge br0"."""
    access: HostAccess | None = None
    """Permits it, if the project allows this."""
    pool: str = ""
    image: str = ""
    network: str = ""
    """Each of these three permits it, if the project lists it."""
    device: str = ""
    """Tells a further disk or NIC from one that the VM already has."""
    cpu_shares: int = 0
    usual_cpu_shares: int = 0
    """Permits the :attr:`cpu_shares` in a project that sets no limit on them."""

    def is_met(self, project: Project) -> bool:
        if self.cpu_shares:
            return self.cpu_shares <= (project.max_cpu_shares or self.usual_cpu_shares)
        if self.pool:
            return project.pools is None or self.pool in project.pools
        if self.image:
            return self.image in project.images
        return self.network in project.networks or self.access in project.allows


def pool_need(pool: str, device: str = "") -> Need:
    return Need(f"the pool {pool}", pool=pool, device=device)


def image_needs(project: str, images: Iterable[str]) -> list[Need]:
    """Return what *project* needs for a VM with these *images*: nothing for its own."""
    foreign = {name.lower() for name in images if project_of(name) != project}
    return [Need(f"the image {name}", image=name) for name in sorted(foreign)]


def needs_of(vm: Vm) -> Iterator[Need]:
    project = project_of(vm.name)
    yield pool_need(vm.pool)
    # An ISO is in the pool of its image.
    yield from (pool_need(disk.pool, disk.name) for disk in vm.disks if disk.kind == "disk")
    for nic in vm.nics:
        yield from (one._replace(device=str(nic.slot)) for one in _needs_of_nic(project, nic))
    for number, name in enumerate(vm.pci_devices):
        earlier = vm.pci_devices[:number].count(name)
        yield Need(f"the PCI device {name}", "pci", device=str(earlier))
    if (shares := vm.cpu_shares) > DEFAULT_CPU_SHARES:
        usual = usual_max_cpu_shares(project)
        yield Need(f"{shares} CPU shares", cpu_shares=shares, usual_cpu_shares=usual)
    model, *flags = vm.cpu_model.lower().replace("_", "-").split(",")
    if model in _HOST_MODELS:
        yield Need(f"the CPU model {model}", "host-cpu")
    for flag in flags:
        name, _, value = flag.removeprefix("+").partition("=")
        if name in _HOST_FLAGS and value != "off":
            yield Need(f"the CPU flag {name}", "host-cpu")


def added_needs(before: Vm, after: Vm) -> list[Need]:
    """Return what a change needs anew. Fewer CPU shares need nothing, even above the limit."""
    had = {*needs_of(before)}
    return [
        one
        for one in needs_of(after)
        if one not in had and not 0 < one.cpu_shares <= before.cpu_shares
    ]


def _needs_of_nic(project: str, nic: Nic) -> Iterator[Need]:
    if nic.isolated:
        return
    if nic.kind == "bridge":
        yield Need(f"the host bridge {nic.bridge}", "bridges")
    elif nic.kind == "user":
        # Its connections come from QEMU, so the host and its neighbours take them for the host's.
        yield Need("the user network", "user-network")
        if nic.host_loopback:
            yield Need("the host's loopback", "loopback")
    else:
        if need := network_need(project, nic.network or "", is_lan=nic.kind == "lan"):
            yield need
        if not nic.anti_spoofing:
            yield Need("a NIC without anti-spoofing", "spoofing")
    for port in nic.publish:
        yield Need(f"the published port {port.host_address}:{port.host_port}", "ports")


def network_need(project: str, network: str, *, is_lan: bool) -> Need | None:
    """Return what a NIC in *network* needs: nothing in a private network of its own project."""
    if project_of(network) != project:
        return Need(f"the network {network}", network=network)
    return Need(f"the lan {network}", "bridges", network=network) if is_lan else None


def check_needs(name: str, project: Project, needs: Iterable[Need], what: str) -> None:
    """Raise ProjectRuleError, which names all *needs* that the project *name* does not permit."""
    unmet = [one for one in needs if not one.is_met(project)]
    if not unmet:
        return
    wider = permitting(project, unmet)
    options = "".join(
        f" {option} {','.join(new)}"
        for option, old, new in (
            ("--pools", project.pools, wider.pools or ()),
            ("--networks", project.networks, wider.networks),
            ("--images", project.images, wider.images),
            ("--allow", project.allows, wider.allows),
        )
        if new and new != old
    )
    if wider.max_cpu_shares != project.max_cpu_shares:
        options += f" --max-cpu-shares {wider.max_cpu_shares}"
    instead = "do without"
    if all(one.cpu_shares for one in unmet):
        instead = f"keep to {project.max_cpu_shares or unmet[0].usual_cpu_shares} with --cpu-shares"
    if all(one.pool for one in unmet):
        instead = f"choose one of its pools with --pool ({', '.join(project.pools or ())})"
    raise ProjectRuleError(
        what,
        why=f"project {name} does not allow "
        + ", or ".join(dict.fromkeys(one.subject for one in unmet)),
        remedy=f"{instead}, or have an administrator run: novacron project edit {name}{options}",
    )


def permitting(project: Project, needs: Iterable[Need]) -> Project:
    """Return *project* with the least that it must permit in addition to meet *needs*."""
    for need in needs:
        if need.is_met(project):
            continue
        change: dict[str, object]
        if need.cpu_shares:
            change = {"max_cpu_shares": need.cpu_shares}
        elif need.pool:
            change = {"pools": (*(project.pools or ()), need.pool)}
        elif need.image:
            change = {"images": (*project.images, need.image)}
        elif need.network:
            change = {"networks": (*project.networks, need.network)}
        else:
            change = {"allows": (*project.allows, str(need.access))}
        project = project.model_copy(update=change)
    return project


def not_found_error(name: str, what: str = "") -> VmNotFoundError:
    missing = f"project {name} not found"
    hint = "; an underscore in a name follows its project" if f"{name}_" in what else ""
    return VmNotFoundError(
        what or missing,
        why=f"{missing}{hint}" if what else "",
        remedy=f"see `novacron project list`, or create it: novacron project create {name}",
        missing="project",
    )
