"""Plans the protections of a file, and prunes those that it has created and no longer lists.

At one site, a VM's name and a tag each belong to one protection. A node takes them from the others,
and removes one that is left empty. A file does that only to its own, and to those for the way back.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from novacron.cli.client_errors import NodeBusyError, NodeDeniedError, NodeRefusedError
from novacron.cli.declarative.away_vms import never_here
from novacron.cli.declarative.changes import Call, Change, Comparison, kept_values
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.grants import ONLY_ADMINISTRATORS, why_unpaired
from novacron.cli.declarative.keys import PROTECTION
from novacron.cli.declarative.relative_names import map_networks
from novacron.cli.declarative.site import Entry, Site
from novacron.orchestration.sites.protection.records import RETURN_PREFIX
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of

if TYPE_CHECKING:
    from novacron import responses

KIND = "protection"
_INITIAL: View = {"pool_map": {}, "network_map": {}} | {
    field: key.default for field, key in PROTECTION.items() if key.default is not None
}


def plan_protections(site: Site, cluster: Cluster, *, are_vms_final: bool) -> list[Change]:
    """Unless the file *are_vms_final*, the other site's warnings about them wait for the change."""
    if not (site.protections or site.mark):
        return []
    if cluster.is_member:
        return [Change(KIND, name, notes=[ONLY_ADMINISTRATORS]) for name in site.protections]
    return _Planner(site, cluster, are_vms_final).plan()


def _members(protection: View) -> set[str]:
    scope = f" in {protection['project']}" if protection["project"] else ""
    return {f"VM {name.lower()}" for name in protection["vms"]} | {
        f"tag {tag}{scope}" for tag in protection["tags"]
    }


class _Planner:
    def __init__(self, site: Site, cluster: Cluster, are_vms_final: bool) -> None:
        self._site, self._cluster, self._are_vms_final = site, cluster, are_vms_final
        listed = map(cluster.names.protection, cluster.site_status["protections"])
        self._existing = {(one["site"], one["name"]): one for one in listed}
        for one in self._existing.values():  # With --recreate, a name gets another VM.
            one["vms"] = [vm for vm in one["vms"] if not self._is_created(vm.lower())]
        self._states = {one["name"]: one["state"] for one in cluster.site_status["sites"]}
        self._wanted: dict[tuple[str, str], Entry] = {}
        self._is_blocked = False
        """Whether a protection cannot be saved now, so that it replaces none."""

    def _is_created(self, vm: str) -> bool:
        return vm in self._site.vms and vm not in self._cluster.vms

    def plan(self) -> list[Change]:
        for name, wanted in self._site.protections.items():
            if self._complete(wanted):
                self._wanted[wanted["site"], name] = wanted
        # A VM that changes protections must never be in none, or its next round reads all disks.
        order = sorted(self._wanted, key=self._loses_members)
        return [*map(self._plan_one, order), *self._plan_unlisted()]

    def _complete(self, wanted: Entry) -> bool:
        """Fill in the selection, which is one choice. Return whether the entry is valid."""
        site, project, before = self._site, self._cluster.project, len(self._site.problems)
        if wanted.name.lower().startswith(RETURN_PREFIX):
            site.report(wanted.line, f"names that begin with {RETURN_PREFIX} are for the way back")
        if "site" not in wanted:
            site.report(wanted.line, f"{wanted.name} needs a site, such as `site: dr`")
        elif wanted["site"] not in self._states:
            site.report(wanted.line_of("site"), why_unpaired(wanted["site"], self._cluster))
        if not (wanted.setdefault("vms", []) + wanted.setdefault("tags", [])):
            site.report(wanted.line, f"{wanted.name} needs vms or tags")
        for vm in wanted["vms"]:
            if not any(vm.lower() in one for one in (site.vms, self._cluster.vms, site.away)):
                problem = f"VM {vm} is neither in the file nor in the cluster"
                site.report(wanted.line_of("vms"), problem)
        if "project" in wanted:
            self._check_project(wanted)
        wanted.setdefault(
            "project", project if wanted["tags"] and project != DEFAULT_PROJECT else None
        )
        return len(site.problems) == before

    def _check_project(self, wanted: Entry) -> None:
        name, own, problem = wanted["project"], self._cluster.project, ""
        if not wanted["tags"]:
            problem = "it only limits the tags; give the VMs a tag, and list it in tags"
        elif own not in (name, DEFAULT_PROJECT):
            problem = f"the file is applied in {own}"
        elif name not in self._site.projects and self._cluster.find_project(name) is None:
            problem = f"{name} not found"
        if problem:
            self._site.report(wanted.line_of("project"), f"project: {problem}")

    def _loses_members(self, key: tuple[str, str]) -> bool:
        old = self._existing.get(key)
        return old is not None and not _members(old) <= _members(self._wanted[key])

    def _plan_one(self, key: tuple[str, str]) -> Change:
        wanted, old = self._wanted[key], self._existing.get(key)
        current: View = old or {}
        change = Change(KIND, key[1], is_new=old is None)
        shown = {field: one for field, one in wanted.items() if old or one not in ([], None)}
        differs = Comparison(change, PROTECTION, shown, current).take(*shown)
        change.note_kept(kept_values(PROTECTION, wanted, current, _INITIAL))
        self._check_others(change, key, wanted)
        if self._states[key[0]] != "paired":
            why = why_unpaired(key[0], self._cluster)
            if differs:
                self._block(change, why)
            else:
                change.notes.append(why)
        elif differs:
            self._plan_call(change, wanted, current)
        return change

    def _others(self, key: tuple[str, str]) -> Iterator[responses.SiteProtection]:
        """Yield the protections at the same site that the file does not list."""
        for other, protection in self._existing.items():
            if other[0] == key[0] and other not in self._wanted:
                yield protection

    def _check_others(self, change: Change, key: tuple[str, str], wanted: Entry) -> None:
        site, members = self._site, _members(wanted)
        for other, entry in self._wanted.items():
            if other[0] == key[0] and other < key and (both := members & _members(entry)):
                site.report(wanted.line, f"{min(both)} is also in protection {other[1]}")
        for old in self._others(key):
            both, name = members & _members(old), old["name"]
            if both and not (site.has_created(old) or name.startswith(RETURN_PREFIX)):
                site.report(
                    wanted.line,
                    f"{min(both)} is in protection {name}, which the file has not created; use that "
                    f"name, or run `novacron site unprotect --name {self._cluster.full_name(name)} --from {key[0]}`",
                )
            elif both:
                change.notes.append(f"takes {', '.join(sorted(both))} from protection {name}")
            if not (site.prunes and site.has_created(old)):
                named = (vm for vm in old["vms"] if f"VM {vm.lower()}" not in self._claimed(key[0]))
                if tagged := [vm for vm in named if self._has_tag(vm, wanted)]:
                    change.notes.append(
                        f"not for {', '.join(tagged)}, which protection {name} names"
                    )

    def _claimed(self, partner: str) -> set[str]:
        entries = (entry for key, entry in self._wanted.items() if key[0] == partner)
        return {member for entry in entries for member in _members(entry)}

    def _has_tag(self, vm: str, wanted: Entry) -> bool:
        if wanted["project"] not in (None, project_of(self._cluster.full_name(vm))):
            return False
        found = self._cluster.vms.get(vm.lower(), [])
        tags = self._site.vms.get(vm.lower(), Entry(vm, 0)).get("tags")
        if tags is None:
            tags = [tag for one in found for tag in one.get("tags", ())]
        return not {*tags}.isdisjoint(wanted["tags"])

    def _plan_call(self, change: Change, wanted: Entry, current: View) -> None:
        """The request is complete, because an earlier one may have left the protection empty."""
        cluster = self._cluster
        body = {field: current.get(field, one) for field, one in _INITIAL.items()} | wanted
        body |= {
            "protection": cluster.full_name(change.name),
            "network_map": map_networks(body["network_map"], cluster.full_name),
            "replace": True,
            "managed_by": (current or self._site.mark).get("managed_by"),
        }
        if held := never_here(self._site, cluster, wanted["vms"]):
            self._block(change, f"{', '.join(held)} is not at this site yet")
        elif self._ask_site(change, wanted, body):
            change.calls.append(Call("POST", "site-protections", body))

    def _ask_site(self, change: Change, wanted: Entry, body: View) -> bool:
        """Have the other site compare the settings with its grants; return whether it answered."""
        cluster = self._cluster
        if cluster.record is None and cluster.project_differs:
            return True  # The project is yet to be created.
        known = [vm for vm in body["vms"] if vm.lower() in cluster.vms]
        try:
            checked: responses.SiteProtected = cluster.send(
                Call("POST", "site-protections", {**body, "vms": known, "dry_run": True})
            )
        except NodeDeniedError:
            return True  # A viewer may still see the difference.
        except NodeBusyError as error:
            self._block(change, f"{error.what}: {error.why}")
            return False
        except NodeRefusedError as error:
            cause = ": ".join(filter(None, (wanted.name, error.what, error.why)))
            self._site.report(wanted.line, "; ".join(filter(None, (cause, error.remedy))))
            return False
        change.notes += checked["warnings"] if self._are_vms_final else ()
        return True

    def _block(self, change: Change, why: str) -> None:
        change.is_new = False
        change.refused.append(f"cannot be saved now: {why}")
        self._is_blocked = True

    def _plan_unlisted(self) -> Iterator[Change]:
        for (partner, name), old in self._existing.items():
            if (partner, name) in self._wanted or not self._site.has_created(old):
                continue
            change = Change(KIND, name)
            is_taken = _members(old) and _members(old) <= self._claimed(partner)
            if self._is_blocked:
                change.notes.append("no longer in the file; it stays until the others can be saved")
            elif is_taken and not old["deleted_vms"]:
                change.notes.append("no longer in the file; other protections take its place")
            elif self._site.prunes:
                self._plan_deletion(change, partner)
            else:
                change.notes.append("no longer in the file; --prune deletes it")
            yield change

    def _plan_deletion(self, change: Change, partner: str) -> None:
        body = {"site": partner, "protection": self._cluster.full_name(change.name)}
        change.is_deleted = True
        change.deletions.append(change.title)
        change.notes.append(f"site {partner} keeps each copy until its history has run out")
        change.calls.append(Call("POST", "site-protections/remove", body))
