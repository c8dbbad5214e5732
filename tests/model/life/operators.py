"""Makes the calls of a step as some caller on some node, and compares everything afterwards."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial, wraps
from random import Random
from typing import Any

from tests.model.life.comparison import Comparison, Differences, differ, lasting
from tests.model.life.model import PROJECTS, Model, Site, Vm, project_of, short
from tests.model.life.world import ADMIN, LifeHost, World
from tests.model.nodes import ApiError


class Operator:
    def __init__(self, world: World, seed: int, patience: float, *, keeps_going: bool) -> None:
        self.world, self.model, self.random = world, Model(), Random(seed)
        self.comparisons = {site: Comparison(world, site) for site in self.model.sites}
        self.tally: Counter[str] = Counter()
        self.differences: set[str] = set()
        self._patience, self._keeps_going = patience, keeps_going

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
        host, began, caller = self.host(site), time.time(), how.get("caller", ADMIN)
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
        return task["result"] if task else response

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


def _audit(host: LifeHost, caller: str, since: float, expected: dict[str, Any]) -> Differences:
    query = f"audit?limit=3&actor=token:{host.tokens[caller]['id']}&since={since - 0.001}"
    query += f"&action={expected['action']}"
    wanted = [expected, {"action": expected["action"], "outcome": "started"}]
    records = ({**record["details"], **record} for record in host.get(query)["records"])
    shown = zip(records, [*wanted, expected], strict=False)  # A third record is one too many.
    found = [{key: row.get(key) for key in keys} for row, keys in shown]
    return differ("audit log", found, wanted)


def step(action: Callable[..., Any]) -> Callable[..., Any]:
    """Mark a function that changes both the sites and the model, which must be equal afterwards."""

    @wraps(action)
    def take(operator: Operator, *arguments: Any, **options: Any) -> Any:
        operator.tally[action.__name__] += 1
        words = (*arguments, *(f"{key}={value}" for key, value in options.items()))
        print(
            f"{operator.tally.total()}: {time.strftime('%T')} {action.__name__}", *words, flush=True
        )
        began = time.time()
        result = action(operator, *arguments, **options)
        operator.model.settle(began)
        operator.compare()
        return result

    return take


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
