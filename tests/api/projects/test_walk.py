"""A member walks the whole table of operations and streams against everything of other projects.

Nothing here lists operations. Each field that can name a resource is given a foreign one in every
form, and the answer must be that for one that does not exist. The same request must get further
with the member's own resource. No answer may hold a foreign marker, and nothing foreign may change.

An ordinary run takes every route of every row, but divides them between two members, and tries all
forms of a reference only on the first field of each kind. ``make test-release`` tries all combinations.
"""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import pytest
import trio

from novacron.api.operations import Operation
from novacron.api.operations.operation import Access
from novacron.api.projects.fields import kinds_of
from novacron.api.rest.call import PREFIX
from novacron.monitoring import Monitoring
from novacron.monitoring.alerts import rules
from novacron.orchestration.frame.requests import OfVm
from novacron.orchestration.vms.metrics.history import FIGURES, figures_as_json
from novacron.orchestration.vms.metrics.usage import UsageSampler
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.tasks.record import ENDED
from tests import sampling
from tests.api import nodes
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.nodes import Pair
from tests.api.projects.holdings import (
    TARGET,
    Holding,
    add_images,
    at_rest,
    furnish,
    protect,
    state_of,
    until_replicated,
)
from tests.api.projects.probes import (
    ABSENT,
    TARGET_KINDS,
    Naming,
    Reference,
    example,
    forged_archive,
    namings_of,
    subject_of,
    with_value,
)
from tests.api.projects.routes import ROWS, Answer, Clients, Route, Row, path_fields, routes_of
from tests.api.projects.teams import Json, add_project, call
from tests.api.routes import PUBLIC
from tests.api.vm_layer import HeldTask, create_vm
from tests.api.websocket.test_streams import opened
from tests.architecture.test_project_declarations import faults
from tests.orchestration.saved_files.stand_in import stand_in_readers
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository
from tests.waiting import DEADLINE

T = TypeVar("T")

OPEN = [row for row in ROWS.values() if row.access.is_open]
FORBIDDEN = "api.forbidden"
REFUSALS = {FORBIDDEN, "vm.not_found", "login.not_found", "security.token_not_found"}
WITHOUT_NAMES = {"status", "pools", "nodes", "backup_targets"}
"""The filters of responses that name nothing of a project while all is well."""
POOL_SPACE = ("/free_bytes", "/used_bytes")
"""Members see these of all projects together."""
ALERT_ON_EACH_VM = """
groups:
  - name: walk
    rules:
      - alert: Replicated
        expr: novacron_vm_replica_interval_seconds > 0
        annotations: {summary: "{{ $labels.vm }} is replicated"}
"""


def is_public(row: Row) -> bool:
    return isinstance(row, Operation) and (row.method, PREFIX + row.path) in PUBLIC


def gaps(row: Row) -> Iterator[str]:
    yield from faults(row)
    for path, naming in namings_of(row).items() if row.access.is_open else ():
        if naming is None:
            yield f"takes the text {path}: give it a kind, or see the tables in probes.py"


def test_the_walk_knows_what_each_field_can_name() -> None:
    assert [f"{row.name} {gap}" for row in ROWS.values() for gap in gaps(row)] == []


def test_a_new_text_field_without_a_kind_is_found() -> None:
    class Mirror(OfVm):
        twin: str | None = None

    row = SimpleNamespace(
        name="vm.mirror",
        action="vm.edit",
        access=Access(True, "vm:vm twin", "named"),
        request_record=lambda: Mirror,
    )
    assert [gap.partition(":")[0] for gap in gaps(row)] == ["takes the text twin"]


def shape(answer: Answer, *echoed: str) -> str:
    """Return *answer* without the texts that it repeats, and without what differs between calls."""

    def steady(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: steady(value[key]) for key in sorted(value.keys() - {"cursor", "cached"})}
        if isinstance(value, list):
            return [*map(steady, value)]
        if isinstance(value, str):
            for one in echoed:
                value = re.sub(re.escape(one), "REFERENCE", value, flags=re.IGNORECASE)
        # gRPC gives long numbers as texts.
        return 0 if type(value) in (int, float) or str(value).isdigit() else value

    return str(Answer(answer.code, steady(answer.content)))


def whole_numbers(value: Any, path: str) -> Iterator[tuple[str, int]]:
    if isinstance(value, dict | list):
        for key, one in value.items() if isinstance(value, dict) else enumerate(value):
            yield from whole_numbers(one, f"{path}/{key}")
    elif type(value) is int:
        yield path, value


class Walk:
    """The calls of the members of one project. It collects its *findings* instead of stopping."""

    def __init__(self, pair: Pair, clients: Clients, holdings: Sequence[Holding], index: int):
        """The holdings before *index* are no targets: their own members have used them up."""
        self.pair, self.clients, self._index = pair, clients, index
        self.own, self.others = holdings[index], holdings[index + 1 :]
        self._markers = [one.markers for one in holdings if one is not self.own]
        self.findings: list[str] = []
        self.taken: set[Route] = set()
        self._turns = itertools.count()
        self._refusals: dict[tuple[str, str], set[str]] = {}

    def example(self, row: Row) -> Json:
        return example(row, self.own, self.pair.a.real.url)

    def half(self, cases: Sequence[T]) -> Sequence[T]:
        """Return the cases that the other member leaves. Routes alternate in twos, to mix protocols."""
        if sampling.EVERY:
            return cases
        return [one for at, one in enumerate(cases) if (at + 1) // 2 % 2 == self._index]

    def search(self, where: object, text: str, given: str = "") -> None:
        """Look for markers in *text*, except those that the caller has *given*."""
        found = {one for markers in self._markers for one in markers.findall(text.lower())}
        if revealed := {one for one in found if one not in given.lower()}:
            self.findings.append(f"{where} reveals {revealed}: {text[:600]}")

    async def send(
        self,
        route: Route,
        fields: Json,
        turn: int,
        project: str = "",
        *,
        waits: bool = True,
        known: str = "",
        secret: str = "",
    ) -> Answer:
        """Call with the token or the login, by *turn*. If it *waits*, a task's end is the answer.

        The answer may repeat the request, and what the caller has made *known* earlier.
        """
        secret = secret or self.own.secrets[turn % 2]
        if "rule_id" in fields:  # Other calls of the walk replace and remove rules.
            if waits:  # An earlier deletion may still be cleaning up, and holds the VM.
                await at_rest(self.pair)
            rules = f"/vms/{self.own.id('vm')}/firewall/rules"
            await call(self.pair.b, "POST", rules, {"traffic": "udp"})
        answer = await self.clients.call(route, secret, fields, project)
        self.taken.add(route)
        if route.row.name == "vm.export":
            await at_rest(self.pair)
        given = f"{fields | {'data': ''}} {project} {known}"
        self.search(route, str(answer), given)
        task = answer.content.get("task") if isinstance(answer.content, dict) else None
        if not waits or not isinstance(task, dict):
            return answer
        watch = {"task": task["id"], "wait": 20, "version": 2**31}
        while True:
            answer = await self.clients.call(rest("task.read"), secret, watch)
            if answer.code or answer.content["state"] in ENDED:
                break
        self.search(f"the task of {route}", str(answer), given)
        if answer.code:
            self.findings.append(f"{route} starts a task outside the project: {task}")
            return answer
        ended = {key: answer.content[key] for key in ("kind", "subject", "error", "result")}
        return Answer((ended["error"] or {}).get("code", ""), ended)

    async def closed_operations(self) -> None:
        """The gate refuses these before it reads a request, so they need no valid one."""
        other = self.others[0]
        for row in ROWS.values():
            if row.access.is_open:
                continue
            id = other.id("token") if row.name.startswith("token.") else other.full("vm")
            fields = dict.fromkeys(path_fields(row), id)
            if row.name == "login.password":
                fields = {"user": other.word, "password": "wrong"}
            for route in self.half(routes_of(row)):
                answer = await self.send(route, fields, next(self._turns))
                if answer.code != FORBIDDEN and not is_public(row):
                    self.findings.append(f"{route} is closed, but answers {answer}")

    async def reads(self) -> None:
        """A list must have something to hide, and a plain answer must come on every route."""
        for row in OPEN:
            is_read = row.resumable if not isinstance(row, Operation) else row.method == "GET"
            if not is_read and namings_of(row):
                continue
            routes = routes_of(row)
            # Any filter may be wrong for just one of the members.
            for route in self.half(routes) if row.access.shows in ("all", "named") else routes:
                # The person alone has an account and logins.
                is_personal = row.name in ("account.change", "account.token.read", "login.read")
                turn = 1 if is_personal else next(self._turns)
                answer = await self.send(route, self.example(row), turn)
                if answer.code and is_read and route.is_at_home:
                    self.findings.append(f"{route} fails: {answer}")
            is_list = isinstance(row, Operation) and not path_fields(row) and is_read
            if is_list and row.access.shows not in {"all", *WITHOUT_NAMES}:
                route = routes_of(row)[0]
                admin = {"a": self.pair.a, "b": self.pair.b}[route.entry].real.admin_token
                whole = str(await self.clients.call(route, admin, self.example(row)))
                if not self._markers[-1].search(whole):
                    self.findings.append(f"{route} has nothing to hide: {whole[:600]}")

    async def live_events(self) -> None:
        """An event about the own VM follows those about the others, and so ends the listening."""
        bearer = {"role": None, "authorization": f"Bearer {self.own.secrets[0]}"}
        async with AsyncExitStack() as stack:
            streams = [
                await stack.enter_async_context(opened(node, f"/nodes/b/events{query}", **bearer))
                for node in (self.pair.a, self.pair.b)
                for query in ("", "?after=0")
            ]
            for held in (*self.others, self.own):
                last = await call(self.pair.b, "POST", f"/vms/{held.id('other vm')}/stop", {})
            with trio.move_on_after(DEADLINE) as waiting:
                for stream in streams:
                    while last["id"] not in (message := await stream.get_message()):
                        self.search("event.follow", message)
            if waiting.cancelled_caught:
                self.findings.append("event.follow lacks an event of the own project")

    async def counts(self) -> None:
        """No number in a list may rise and fall with a foreign VM, except the pools' space."""
        other = self.others[-1]
        lists = [
            rest(row.name)
            for row in OPEN
            if getattr(row, "method", "") == "GET" and row.access.shows != "all"
            if not path_fields(row)
        ]

        async def read() -> dict[str, int]:
            await at_rest(self.pair)
            admin = self.pair.b.real.admin_token
            whole = await self.clients.call(rest("vm.list"), admin, {})
            found = dict(whole_numbers(whole.content, "admin"))
            for route in lists:
                answer = await self.send(route, self.example(route.row), 0)
                found.update(whole_numbers(answer.content, route.row.name))
            return found

        # Twice, since a number may also change by itself.
        rounds = []
        for name in (f"{other.full('vm')}-{self._index}-{turn}" for turn in range(2)):
            without = await read()
            await create_vm(self.pair.b, name, nics=[{"network": other.full("network")}])
            rounds.append((without, await read()))
            await call(self.pair.b, "DELETE", f"/vms/{name}")
        (without, among), again = rounds
        following = {
            path
            for path in without.keys() | among.keys()
            if without.get(path) == again[0].get(path) != among.get(path) == again[1].get(path)
        }
        if not (of_admin := {path for path in following if path.startswith("admin/")}):
            self.findings.append("not even the administrator's numbers follow a VM")
        self.findings += [
            f"{path} counts a VM of {other.project}"
            for path in following - of_admin
            if not path.endswith(POOL_SPACE)
        ]

    async def other_callers(self) -> None:
        """The guard takes other paths for a member of two projects, and for a token of tenants."""
        own = self.own.project
        resources = (
            ["tenant:acme"] if own == DEFAULT_PROJECT else [f"project:{own}", "project:annex"]
        )
        request = {"name": "other", "role": "operator", "resources": resources, "scope": "cluster"}
        secret = (await call(self.pair.a, "POST", "/tokens", request))["secret"]
        tried = set()
        for turn, (row, path, naming) in enumerate(fields_that_name()):
            kind = kinds_of(row.access.fields)[path]
            if not kind or (kind, getattr(row, "method", "") == "GET") in tried:
                continue
            tried.add((kind, getattr(row, "method", "") == "GET"))
            routes = [one for one in routes_of(row) if one.is_at_home]
            forms = [
                one
                for one in naming(self.others[0], own, path)
                if all(self.requests(row, path, one))
            ]
            for at, reference in enumerate(forms):
                if at and not reference.is_bare_id:
                    continue
                route = routes[(turn + at) % len(routes)]
                # The other fields have short names, which need a chosen project.
                project = "" if path in path_fields(row) else own
                answers = [
                    await self.send(route, fields, 0, project, secret=secret)
                    for fields in self.requests(row, path, reference)
                ]
                self.compare(f"{route}, for {resources}, in {path},", reference, *answers)

    async def foreign_projects(self) -> None:
        """The call's project is a reference too."""
        other = self.others[0]
        for row in self.half(OPEN):
            if row.access.fields or row.access.shows != "all":
                turn, routes = next(self._turns), routes_of(row)
                for route in sampling.share(routes, len(routes), turn // 2):
                    request = self.example(row)
                    real, absent = [
                        await self.send(route, request, turn, project)
                        for project in (other.project, ABSENT)
                    ]
                    self.compare(route, Reference("in {}", other.project), real, absent)
                    if real.code != FORBIDDEN and row.action != "project.read":
                        self.findings.append(f"{route} works in {other.project}: {real}")

    def compare(self, where: object, reference: Reference, real: Answer, absent: Answer) -> None:
        echoed = reference.real, reference.absent
        if shape(real, *echoed) != shape(absent, *echoed):
            named = reference.form.format(reference.real)
            self.findings.append(f"{where} tells {named} from nothing:\n  {real}\n  {absent}")

    def requests(self, row: Row, path: str, reference: Reference) -> list[Json | None]:
        """Return the request for the real resource and that for the absent one."""
        base = self.example(row) | reference.fields
        return [
            with_value(row, base, path, reference.form.format(text), self.own)
            for text in (reference.real, reference.absent)
        ]

    def pairings(self) -> Iterator[tuple[Row, str, Reference, Route]]:
        thorough = set()
        for turn, (row, path, naming) in enumerate(fields_that_name()):
            references = [
                [
                    one
                    for one in naming(other, self.own.project, path)
                    if all(self.requests(row, path, one))
                ]
                for other in self.others
            ]
            routes = routes_of(row)
            if sampling.EVERY:
                chosen = itertools.product(itertools.chain(*references), routes)
            else:
                # The rows below one path share their lookups.
                declared = kinds_of(row.access.fields)[path]
                kind = declared.removeprefix("one-"), row.path.split("/")[1]
                routes = self.half(routes)
                chosen = _sample(
                    references, routes, turn + self._index, all_forms=kind not in thorough
                )
                thorough.add(kind)
            yield from ((row, path, reference, route) for reference, route in chosen)

    async def foreign_references(self) -> None:
        for row, path, reference, route in self.pairings():
            turn = 1 if row.name.startswith(("login.", "account.")) else next(self._turns) // 3
            real, absent = [
                await self.send(route, request, turn)
                for request in self.requests(row, path, reference)
            ]
            self.compare(f"{route}, in {path},", reference, real, absent)
            self._refusals.setdefault((row.name, path), set()).add(real.code)
            if real.code.startswith("api.") and real.code != FORBIDDEN:
                self.findings.append(f"{route} does not get to check {path}: {real}")
            if kinds_of(row.access.fields)[path] in TARGET_KINDS and real.code != FORBIDDEN:
                self.findings.append(f"{route} accepts another project in {path}: {real}")

    async def own_references(self) -> None:
        """Each request must get further with an own resource than with any foreign one."""
        # Dry runs come first, and deletions last, so that each finds what it names.
        cases = sorted(
            fields_that_name(),
            key=lambda case: (
                subject_of(case[0]) == case[0].name,
                getattr(case[0], "method", "") == "DELETE",
                case[0].name == "vm.nic.remove",  # A VM without a NIC can have no firewall rule.
            ),
        )
        for row, path, naming in self.half(cases):
            turn = next(self._turns)
            routes = [one for one in routes_of(row) if one.is_at_home]
            route = routes[turn % len(routes)]
            if row.action == "image.delete":  # Two operations delete it, once no disk needs it.
                await add_images(self.pair, self.own)
            reference = next(naming(self.own, self.own.project, path))
            request, _ = self.requests(row, path, reference)
            refusals = self._refusals[row.name, path]
            if row.name == "backup.attach":
                # It asks for a running guest first, and then looks up like backup.replace.
                refusals -= {"vm.conflict"}
            if row.name == "event.follow":
                continue  # Its answer has no end; live_events has seen the own VM there.
            if path == "vm" and getattr(row, "answer", "") == "TaskStarted":
                answer = await self._without_effect(route, request)
            else:
                answer = await self.send(route, request, 1)
            if refusals == {""}:  # The field narrows a list.
                got_further = not answer.code and self.own.markers.search(str(answer))
            else:
                got_further = answer.code not in (refusals | REFUSALS) - {""}
            if not got_further or answer.code.startswith("api."):
                self.findings.append(f"{route} refuses an own {path} too ({refusals}): {answer}")

    async def _without_effect(self, route: Route, request: Json) -> Answer:
        """Cancel the task before it runs: the VM must stay, and must not boot."""
        held = await HeldTask.start(self.pair.b, [self.own.id("vm")], self.own.full("vm"))
        answer = await self.send(route, request, 1, waits=False)
        if not answer.code:
            await call(self.pair.b, "POST", f"/tasks/{answer.content['task']['id']}/cancel")
        await held.finish()
        return answer

    async def forged_archives(self) -> None:
        """An archive may name anything, and what is imported from it must not show more."""
        other = self.others[0]
        for names in (False, True):
            seen = [
                await self._import(
                    other, *forged_archive(self.own, other, is_real=real, names=names)
                )
                for real in (True, False)
            ]
            for (name, real), (_, absent) in zip(*seen, strict=True):
                if real != absent:
                    self.findings.append(f"{name} tells a forged archive:\n  {real}\n  {absent}")

    async def _import(self, other: Holding, archive: bytes, spec: str) -> list[tuple[str, str]]:
        seen = []
        for name, fields in (
            ("vm.import.plan", {"name": "forged", "descriptor": spec}),
            ("vm.import", {"name": "forged", "data": archive}),
            *((f"vm.{verb}", {"vm": "forged"}) for verb in ("read", "firewall.read", "place")),
            ("backup.status", {"source": "forged"}),
            ("backup.list", {"target": TARGET, "source": "forged"}),
            ("vm.delete", {"vm": "forged"}),
        ):
            answer = await self.send(rest(name), fields, 0, known=spec)
            if answer.code:
                self.findings.append(f"{name} fails with a forged archive: {answer}")
            seen.append((name, re.sub(_GENERATED, "ID", shape(answer, other.word, ABSENT))))
        return seen


_GENERATED = r"[0-9a-f]{8}[0-9a-f-]*|(?:[0-9a-f]{2}:){5}[0-9a-f]{2}"


def rest(name: str) -> Route:
    return Route(ROWS[name], "REST", "b")


def fields_that_name() -> Iterator[tuple[Row, str, Naming]]:
    return ((row, path, naming) for row in OPEN for path, naming in namings_of(row).items())


def _sample(
    references: Sequence[Sequence[Reference]],
    routes: Sequence[Route],
    turn: int,
    *,
    all_forms: bool,
) -> list[tuple[Reference, Route]]:
    """Take a full name, an id and every route; the other forms and the pairs change with *turn*.

    *references* has those to each of the other projects.
    """
    forms = references[0 if all_forms else turn % len(references)]
    plain = [forms[0], *[one for one in forms if one.is_bare_id][:1]]
    more = [forms[(turn + at) % len(forms)] for at in range(len(routes) - len(plain))]
    taken = forms if all_forms and len(forms) >= len(routes) else plain + more
    return [(one, routes[(at + turn) % len(routes)]) for at, one in enumerate(taken)]


@pytest.fixture(autouse=True)
def surroundings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(nodes, "DEADLINE_SECONDS", 1100)  # Thousands of calls use the same nodes.
    for flush in ("fsync", "fdatasync"):  # Each call would wait for the audit log's disk twice.
        monkeypatch.setattr(os, flush, lambda descriptor: None)
    isolate_restic(tmp_path, monkeypatch)
    with stand_in_readers():
        yield


@pytest.fixture
def usage(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only running VMs have a usage, and the walk's are stopped."""

    def of_all_vms(self: UsageSampler) -> list[dict]:
        figures = figures_as_json([1.0] * len(FIGURES))
        return [
            {"id": vm.id, "name": vm.name, **figures} for vm in self._host.inventory.vms.values()
        ]

    monkeypatch.setattr(UsageSampler, "latest", of_all_vms)


@pytest.fixture
async def holdings(surroundings: None, usage: None, pair: Pair, tmp_path: Path) -> list[Holding]:
    location = str(quick_repository(tmp_path / TARGET))
    target = {"name": TARGET, "location": location, "password": PASSWORD}
    await call(pair.b, "POST", "/backup-targets", target)
    await add_project("annex", pair.a, pair.b)
    made = [
        await furnish(pair, *names, number)
        for number, names in enumerate(
            [("atelier", "papaya"), ("default", "quince"), ("brewery", "walnut")], 1
        )
    ]
    for held in made:
        await protect(pair, held)
        await until_replicated(pair, held)
    (tmp_path / "rules.yaml").write_text(ALERT_ON_EACH_VM)
    alerting = await pair.b.real[Monitoring].alerting()
    await alerting.replace_rules(rules.load([str(tmp_path / "rules.yaml")]))
    with trio.fail_after(DEADLINE):
        while not {held.full("vm") for held in made} <= {
            alert["labels"].get("vm") for alert in (await alerting.view())["alerts"]
        }:
            await trio.sleep(0.2)  # The metrics follow the VMs with a delay.
            await alerting.evaluate()
    return made


@pytest.mark.slow
async def test_a_member_reads_changes_and_learns_nothing_of_other_projects(
    pair: Pair, holdings: list[Holding]
) -> None:
    findings, taken = [], set()
    async with Clients(pair).connected() as clients:
        for index in range(2):
            walk = Walk(pair, clients, holdings, index)
            own, others = walk.own, walk.others
            await walk.live_events()
            await walk.counts()
            before = [await state_of(pair, other) for other in others]
            await walk.reads()
            await walk.closed_operations()
            await walk.foreign_projects()
            await walk.foreign_references()
            await walk.other_callers()
            await walk.own_references()
            await walk.forged_archives()
            for other, was in zip(others, before, strict=True):
                now = await state_of(pair, other)
                walk.findings += [
                    f"{key} of {other.project} has changed:\n  {was.get(key)}\n  {now.get(key)}"
                    for key in was.keys() | now.keys()
                    if was.get(key) != now.get(key)
                ]
            taken |= walk.taken
            findings += [f"in {own.project}: {one}" for one in walk.findings]
    routes = (route for row in ROWS.values() for route in routes_of(row))
    findings += [f"{route} was not walked" for route in routes if route not in taken]
    if findings:
        pytest.fail("\n".join(findings), pytrace=False)
