"""Makes the calls of a step as some caller on some node, and compares everything afterwards.

Each change is first tried as a dry run. What the step has ended or destroyed in the model must be
exactly what the dry runs and the responses have named.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial, wraps
from itertools import count
from random import Random
from typing import Any

from tests.model.life.comparison import Comparison, Differences, differ, lasting
from tests.model.life.model import PROJECTS, Model, Site, Vm, project_of, short
from tests.model.life.promises import OUTCOMES, Loss, Moment
from tests.model.life.world import ADMIN, LifeHost, World
from tests.model.nodes import ApiError

WITHOUT_PLAN = {"vm.clone", "backup.create", "image.delete", "site.promote"}
"""The actions that only add something, or that have another kind of dry run."""
NOT_HEARD = "has not reported that it has given it away"
"""This refusal ends by itself, and so perhaps between a dry run and its change."""


class Operator:
    def __init__(self, world: World, seed: int, patience: float, *, keeps_going: bool) -> None:
        self.world, self.model, self.random = world, Model(), Random(seed)
        self.comparisons = {site: Comparison(world, site) for site in self.model.sites}
        self.tally: Counter[str] = Counter()
        self.differences: set[str] = set()
        self._patience, self._keeps_going = patience, keeps_going
        self.serials = count(1)
        self.begin_step()

    def begin_step(self) -> None:
        self.named: dict[str, list[Loss]] = {"dry run": [], "output": []}
        self.reader: str | None = None
        """Who has made the step's first change, and so was told of the losses."""
        self.has_plan = False
        self.taken_names: set[str] = set()
        """Those of other sites' VMs, by the notes of a change without a plan."""
        self.undone: list[Loss] = []
        """What the step has ended, and has put back before its end."""

    def host(self, site: Site) -> LifeHost:
        return self.world.hosts[self.random.choice(site.nodes)]

    def caller(self, *names: str) -> str:
        """Return an administrator, or a member if all *names* are in one project."""
        project, *others = {*map(project_of, names)}
        is_member = self.random.random() < 0.5 and project in PROJECTS and not others
        return project if is_member else ADMIN

    def call(
        self, site: Site, route: str, body: Any = None, *, audit: dict[str, Any], **how: str
    ) -> Any:
        """Make a change, check its audit records, and return the result of its task if it has one.

        Raises ApiError if the call is refused or its task fails.
        """
        host, caller, action = self.host(site), how.get("caller", ADMIN), audit["action"]
        is_first, self.reader = self.reader is None, caller if self.reader is None else self.reader
        if action in WITHOUT_PLAN:
            result = self._change(host, route, body, audit, how)[0]
            self.taken_names.update(re.findall(r"has a VM (\S+), which cannot come", str(result)))
            return result
        is_own_kind = action == "backup.restore_all"
        dry_run = (_task_dry_run if is_own_kind else _dry_run)(host, route, body, how)
        if is_first:
            self.expect_unchanged(site)
        predicted, what = dry_run["refusal"], f"the refusal of {action}, by its dry run"
        try:
            result, plan = self._change(host, route, body, audit, how)
        except ApiError as exc:
            if not predicted and NOT_HEARD not in str(exc):
                self.report([f"{what}: missing {exc}; {dry_run}"])
            elif predicted and exc.code and NOT_HEARD not in f"{exc}{predicted}":
                self.expect(what, [predicted["code"]], [exc.code])
            raise
        if predicted and NOT_HEARD not in str(predicted):
            self.report([f"{what}: unexpected {predicted}"])
        if is_own_kind:
            plan = _of_other_vms(result)
        elif later := result.get("plan") if result else None:
            plan = _joined(plan, later)
        # A dry run that was refused until just now has not got the other site's judgement.
        self.note_plan("dry run", plan if predicted else dry_run)
        self.note_plan("output", plan)
        if action == "backup.replace":  # Only its task reads which disks the backup lacks.
            disks = result["removed_disks"]
            self.named["output"] += (
                Loss(result["name"], result["id"], "trashes", "disk", d) for d in disks
            )
        return result

    def _change(
        self, host: LifeHost, route: str, body: Any, audit: dict[str, Any], how: dict[str, str]
    ) -> tuple[Any, Any]:
        """Return the result and the plan."""
        began, caller = time.time(), how.get("caller", ADMIN)
        try:
            response = host.call(route, body, **how)
        except ApiError:
            refusal = {"action": audit["action"], "outcome": "failure"}
            refusal |= {key: audit[key] for key in ("name", "id") if "id" in audit}
            self.wait_equal(partial(_audit, host, caller, began, refusal))
            raise
        facts = {"outcome": "success", **audit}
        if task := response.get("task"):
            facts["task"], task = task["id"], host.ended(task)
            if task["state"] == "done" and audit["action"] in ("vm.create", "backup.restore"):
                facts["id"] = task["result"]["vm"]["id"]
            elif task["state"] == "done" and "new_name" in audit:
                facts["new_id"] = task["result"].get("vm", task["result"])["id"]
        self.wait_equal(partial(_audit, host, caller, began, facts))
        if task and task["state"] != "done":
            raise ApiError({**task["error"], "detail": task["error"]})
        if audit["action"] == "site.switch" and task["result"]["failed"]:
            raise ApiError({"detail": task["result"]["failed"]})
        return task["result"] if task else response, response.get("plan")

    def note_plan(self, source: str, plan: Any) -> None:
        """Nothing is down, so a plan must be complete."""
        self.has_plan = True
        if plan:
            self.expect(f"what the {source} could not check", plan["unknown"], [])
            losses = (Loss(*map(effect.get, Loss._fields)) for effect in plan["effects"])
            self.named[source] += (
                # A VM that has been to several sites may be awaited from any of them.
                loss._replace(subject="") if loss.kind == "namesake" else loss
                for loss in losses
                if loss.outcome in OUTCOMES
            )

    def expect_named(self, losses: Iterable[Loss]) -> None:
        """A member is told only of the project's VMs."""
        losses = [*losses]
        if not self.has_plan:
            taken = {loss.vm for loss in losses if loss.kind == "namesake"}
            self.expect("the names that the notes call taken", self.taken_names, taken)
            losses = [loss for loss in losses if loss.kind != "namesake"]
        shown = [
            loss
            for loss in (*losses, *self.undone)
            if self.reader in (None, ADMIN, project_of(loss.vm))
        ]
        self.report(
            [
                line
                for source, named in self.named.items()
                for line in differ(f"the losses that the {source} named", named, shown)
            ]
        )

    def expect_unchanged(self, site: Site) -> None:
        """After a dry run, and before the step has changed the model."""
        host = self.host(site)
        for part in self.comparisons[site].records():
            self.wait_equal(lambda part=part: (f"after a dry run, {line}" for line in part(host)))

    def observe(self) -> None:
        """Learn what the model leaves to the product."""
        for node, host in self.world.hosts.items():
            records = host.records("machine")
            for vm in (vm for vm in self.model.vms if vm.node == node and vm.id in records):
                vm.nic, *others = (
                    replace(nic, mac=nic.mac or stored["mac"], address=stored.get("ipv4"))
                    for nic, stored in zip(vm.nics, records[vm.id]["nics"], strict=True)
                )
                vm.second_nic, vm.home = next(iter(others), None), records[vm.id]["pool"]

    def change(
        self,
        vm: Vm,
        action: str,
        route: str,
        body: Any = None,
        caller: str | None = None,
        **audit: str,
    ) -> Any:
        """Call a *route* of *vm*, which it names in any of the ways that the caller has."""
        caller = self.caller(vm.name) if caller is None else caller
        name = short(vm.name) if caller else vm.name
        route = route.format(self.random.choice((name, name, name, vm.id, vm.id[:8])))
        audit = {"action": action, "name": vm.name, "id": vm.id, **audit}
        return self.call(vm.site, route, body, audit=audit, caller=caller)

    def view(self, vm: Vm) -> Any:
        return self.world.hosts[vm.node].get(f"vms/{vm.id}")

    def record(self, vm: Vm) -> Any:
        return self.world.hosts[vm.node].records("machine")[vm.id]

    def expect(self, what: str, found: Iterable[Any], expected: Iterable[Any]) -> None:
        self.report([*differ(what, found, expected)])

    def wait_equal(self, compare: Callable[[], Differences]) -> None:
        self.report(lasting(compare, self._patience, self.differences))

    def report(self, differences: list[str]) -> None:
        assert self._keeps_going or not differences, "\n".join(differences)
        self.differences.update(differences)
        for line in differences:
            print(f"    WRONG {line}", flush=True)

    def compare(self) -> None:
        def of_site(site: Site, host: LifeHost) -> list[str]:
            found: list[str] = []
            for part in self.comparisons[site].parts():
                seconds = 0 if found else self._patience
                found += lasting(partial(at, site, host, part), seconds, self.differences)
            return found

        def at(site: Site, host: LifeHost, part: Callable[[LifeHost], Differences]) -> Differences:
            return (f"{site}: {line}" for line in part(host))

        sites = self.model.sites
        with ThreadPoolExecutor() as pool:
            found = [*pool.map(of_site, sites, [*map(self.host, sites)])]
        self.report([line for lines in found for line in lines])
        for host in self.world.hosts.values():
            host.check_log()


def _dry_run(host: LifeHost, route: str, body: Any, how: dict[str, str]) -> Any:
    """If something that it names does not exist, it fails like the change."""
    try:
        return host.call(route.replace(" ", " plans/"), body, **how)
    except ApiError as exc:
        return {"refusal": {"code": exc.code, "what": str(exc)}, "effects": [], "unknown": []}


def _task_dry_run(host: LifeHost, route: str, body: Any, how: dict[str, str]) -> Any:
    """That of ``restore --all`` is a task."""
    try:
        task = host.ended(host.call(route, body | {"dry_run": True}, **how)["task"])
    except ApiError as exc:
        task = {"error": {"code": exc.code, "what": str(exc)}}
    if task["error"]:
        return {"refusal": task["error"], "effects": [], "unknown": []}
    return _of_other_vms(task["result"])


def _of_other_vms(result: Any) -> Any:
    """The VMs that ``restore --all`` creates had nothing before the step."""
    plan, new = result["plan"], {vm["name"] for vm in result["vms"]}
    effects = (one for one in plan["effects"] if one["vm"] not in new or one["kind"] == "namesake")
    return plan | {"effects": [*effects]}


def _joined(first: Any, later: Any) -> Any:
    """A task's result may repeat the plan in the response, and adds what that could not wait for."""
    if not first or first is later:
        return later
    known = {tuple(map(one.get, Loss._fields)) for one in first["effects"]}
    added = (one for one in later["effects"] if tuple(map(one.get, Loss._fields)) not in known)
    return {"effects": [*first["effects"], *added], "unknown": first["unknown"] + later["unknown"]}


def _audit(host: LifeHost, caller: str, since: float, expected: dict[str, Any]) -> Differences:
    query = f"audit?limit=6&actor=token:{host.tokens[caller]['id']}&since={since - 0.001}"
    query += f"&action={expected['action']}"
    wanted = [expected, {"action": expected["action"], "outcome": "started"}]
    records = ({**record["details"], **record} for record in host.get(query)["records"])
    records = (record for record in records if record["action"] == expected["action"])
    shown = zip(records, [*wanted, expected], strict=False)  # A third record is one too many.
    found = [{key: row.get(key) for key in keys} for row, keys in shown]
    return differ("audit log", found, wanted)


def step(action: Callable[..., Any], *, names_losses: bool = True) -> Callable[..., Any]:
    """Mark a function that changes both the sites and the model, which must be equal afterwards."""

    @wraps(action)
    def take(operator: Operator, *arguments: Any, **options: Any) -> Any:
        operator.tally[action.__name__] += 1
        words = (*arguments, *(f"{key}={value}" for key, value in options.items()))
        print(
            f"{operator.tally.total()}: {time.strftime('%T')} {action.__name__}", *words, flush=True
        )
        began, before = time.time(), Moment(operator.model)
        operator.begin_step()
        result = action(operator, *arguments, **options)
        operator.observe()
        operator.model.settle(began)
        operator.compare()
        if names_losses:
            operator.expect_named(before.losses_until(Moment(operator.model)))
        return result

    return take


disaster = partial(step, names_losses=False)
"""A step in which a host or a site is lost. No command causes that, so none can name its losses."""


@contextmanager
def refused_for(*causes: object) -> Iterator[None]:
    """The block must be refused if any of *causes* is a text, which the error must then name."""
    texts = [cause for cause in causes if cause]
    try:
        yield
    except ApiError as exc:
        if not any(text in str(exc) for text in texts):
            raise
        print(f"    refused, as it must be: {texts}", flush=True)
    else:
        assert not texts, f"not refused, in spite of {texts}"


def name_taken(site: Site, name: str) -> str:
    return "already" if site.named(name) else ""
