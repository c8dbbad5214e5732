"""Compares the users with the directory, and ends or changes their access as it says.

Every voter does this, so one that reaches a server suffices. Only an answer changes a user: no
failure does, and neither does a directory in which everybody seems to be gone.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins.accounts import Account, Accounts, Changes
from novacron.api.logins.directory import users
from novacron.api.logins.directory.connection import IncompleteAnswerError
from novacron.api.logins.directory.reader import Membership, Reader
from novacron.api.logins.directory.servers import Servers
from novacron.api.logins.errors import DirectoryUnavailableError
from novacron.api.logins.records import USERS, DirectoryState, User
from novacron.errors import NovaCronError
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.api.logins.member_tokens import MemberTokens
    from novacron.security.audit.log import AuditLog

log = logging.getLogger("novacron.api")

MIN_IMPLAUSIBLE: Final = 3
"""If so many users vanish together and none is left, it is the service account that has lost sight."""


class Report(Record):
    """What the directory says of one user."""

    user: User  # The record before the directory was asked.
    state: DirectoryState
    groups: Membership


class Survey(Record):
    reports: dict[str, Report]
    """By user. It lacks those whose groups cannot be read."""
    problem: DirectoryUnavailableError | None


async def survey(known: Mapping[str, User], reader: Reader, *, believe: bool = False) -> Survey:
    """Ask for all *known* users. Unless told to *believe* it, raise if they all seem removed."""
    people = await reader.by_id([user.subject for user in known.values()])
    if not people:
        await reader.check_shows_people()
        vanished = sum(user.directory_state != "removed" for user in known.values())
        if vanished >= MIN_IMPLAUSIBLE and not believe:
            raise reader.connection.incomplete(
                f"it shows none of the cluster's users below {reader.base}",
                "check the base and what the service account may read; if they have all left, run `novacron directory edit --end-access`",
            )
    reports, problem = {}, None
    for name, user in known.items():
        person, groups = people.get(user.subject), Membership(set(), {})
        try:
            if person and person.state == "active":
                groups = await reader.groups_of(person)
        except IncompleteAnswerError as exc:
            problem = exc
        else:
            reports[name] = Report(user, person.state if person else "removed", groups)
    return Survey(reports, problem)


class Rechecks:
    def __init__(
        self, accounts: Accounts, tokens: MemberTokens, audit: AuditLog, failed: set[str]
    ) -> None:
        self._accounts, self._tokens, self._audit, self._failed = accounts, tokens, audit, failed
        self._problem = ""

    async def run_once(self) -> None:
        """Recheck all users, and log a new problem. It does nothing on a node that is no voter."""
        service, settings = await self._accounts.load(), self._accounts.directory
        if service is None or settings is None or not service.collections.is_voter():
            return
        problem: NovaCronError | None
        try:
            servers = await Servers.unseal(self._accounts, settings, self._failed)
            ask = partial(survey, users.known_users(self._accounts))
            # In order, so that all voters follow one server, and none undoes what another has seen.
            async with servers.answering(ask, in_order=True) as (_, found):
                problem = found.problem
            if self._accounts.directory == settings:
                await self.apply(found)
        except NovaCronError as exc:
            problem = exc
        text = f"{problem.what}: {problem.why}" if problem else ""
        if text and text != self._problem:
            log.warning("cannot recheck users of the directory, who keep their access: %s", text)
        elif self._problem and not text:
            log.info("the users of the directory are rechecked again")
        self._problem = text

    async def apply(self, found: Survey) -> None:
        """Store what has changed, and end the logins and tokens that have lost their rights."""
        async with self._tokens.following_rights():
            for name, report in found.reports.items():
                await trio.lowlevel.checkpoint()  # There may be thousands.
                if users.updated(self._accounts, *report) != report.user:
                    await self._store(name, report)

    async def _store(self, name: str, report: Report) -> None:
        details: dict[str, str] = {}

        def plan(account: Account) -> Changes:
            details.clear()
            before, asked = account.user, report.user
            # A login since then has stored something newer.
            if before is None or _identity(before) != _identity(asked):
                return []
            after = users.updated(self._accounts, before, report.state, report.groups)
            if after == before:
                return []  # Another voter was first.
            old, new = set(before.groups), set(after.groups)
            details["state"] = report.state
            for key, groups in (("joined", new - old), ("left", old - new)):
                if groups:
                    details[key] = ", ".join(sorted(groups))[:1000]
            return [USERS.put(name, after)]

        await self._accounts.update(name, plan)
        if details:
            await self._audit.append("directory.recheck", "system", f"user:{name}", details=details)


def _identity(user: User) -> tuple[str, float, float | None]:
    return user.subject, user.created_at, user.last_login_at
