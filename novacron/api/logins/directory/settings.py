"""Sets, edits, tests and removes the cluster's directory. It runs on a voter."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from novacron.api.logins.accounts import QUORUM_TIMEOUT_SECONDS, Accounts, quorum_needed
from novacron.api.logins.directory import users
from novacron.api.logins.directory.connection import parse_server
from novacron.api.logins.directory.reader import Membership, Reader, fold, parse_filter
from novacron.api.logins.directory.rechecks import Rechecks, Survey, survey
from novacron.api.logins.directory.servers import (
    SECRET_CONTEXT,
    Servers,
    combined,
    unreadable_ca_error,
)
from novacron.api.logins.errors import (
    AccountConflictError,
    AccountInvalidError,
    AccountNotFoundError,
    DirectoryUnavailableError,
    NoAccessError,
)
from novacron.api.logins.last_administrator import check_an_administrator_stays
from novacron.api.logins.ledger import Attempt, Ledger
from novacron.api.logins.person import project_roles
from novacron.api.logins.records import DIRECTORIES, DIRECTORY_KEY, GROUPS, USERS, Directory
from novacron.cluster.state.store import Revision
from novacron.tasks import conditions

if TYPE_CHECKING:
    from novacron import responses

SAMPLE: Final = 50
"""The users whom a test looks up, so that it is quick however many there are."""
_GLOBAL_CATALOG_PORTS: Final = (3268, 3269)
_GIVE_AGAIN: Final = "give the password again, with --password or --password-file"
_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class DirectoryAdministration:
    def __init__(self, accounts: Accounts, ledger: Ledger, rechecks: Rechecks) -> None:
        self._accounts, self._ledger, self._rechecks = accounts, ledger, rechecks

    async def read(self) -> responses.DirectoryView:
        await self._accounts.load()
        return _describe(_existing(self._accounts.directory))

    async def remove(self, *, force: bool) -> responses.DirectoryView:
        stored, revision = await self._stored()
        conditions.check("directory", _existing(stored))
        if not force:
            await check_an_administrator_stays(
                self._accounts, "remove the directory", lambda _, user: user.source == "directory"
            )
        await self._commit(revision, None)
        return _describe(_existing(stored))

    async def change(
        self, given: Mapping[str, Any], *, keep_others: bool, end_access: bool
    ) -> responses.DirectoryView:
        """Store the settings once they work, and apply them to the users."""
        stored, revision = await self._stored()
        kept = _existing(stored).model_dump() if keep_others else {}
        conditions.check("directory", stored)
        after = _normalized({**kept, **given})
        if "bind_password" in given:
            servers = Servers(after, given["bind_password"])
        else:
            _check_password_stays(_existing(stored), after)
            servers = await Servers.unseal(self._accounts, after)
        ask = partial(survey, users.known_users(self._accounts), believe=True)
        try:
            problems = await servers.probe()
            if all(problems.values()):
                raise combined([one for one in problems.values() if one])
            async with servers.answering(ask) as (reader, found):
                settled = {"base": reader.base, "label": after.label or reader.domain}
        except DirectoryUnavailableError as exc:
            # Not as unavailable: others would try again, and a wrong password would lock the account.
            raise AccountInvalidError(exc.what, why=exc.why, remedy=exc.remedy) from exc
        if not end_access:
            self._check_nobody_loses_access(found)
        if "bind_password" in given:
            password = await self._accounts.seal(given["bind_password"], SECRET_CONTEXT)
            settled["bind_password"] = password
        after = after.model_copy(update=settled)
        await self._accounts.delete_logins_without_rights()
        await self._commit(revision, after)
        await self._rechecks.apply(found)
        faults = [one for one in (*problems.values(), found.problem) if one]
        return {**_describe(after), "warnings": [f"{one.what}: {one.why}" for one in faults]}

    async def test(self, typed: str = "") -> responses.DirectoryTest:
        """Try every server, and work out what the person *typed* would get. It stores nothing."""
        await self._accounts.load()
        servers = await Servers.unseal(self._accounts, _existing(self._accounts.directory))
        problems = await servers.probe()
        result: responses.DirectoryTest = {
            "servers": [
                {
                    "url": url,
                    "problem": one.why if one else None,
                    "remedy": one.remedy if one else None,
                }
                for url, one in problems.items()
            ],
            "kind": None,
            "lockout_threshold": None,
            "lockout_window_seconds": None,
            "problem": None,
            "remedy": None,
            "person": None,
        }
        present = [item for item in users.known_users(self._accounts).items() if item[1].groups]

        async def ask(reader: Reader) -> None:
            result["kind"] = "Active Directory" if reader.is_active_directory else "LDAP"
            policy = await reader.lockout_policy()
            if policy.threshold:
                result["lockout_threshold"], result["lockout_window_seconds"] = policy
            if typed:
                result["person"], groups = await self._forecast(reader, typed)
                result["problem"], result["remedy"] = self._explain_shared_names(groups)
            if problem := (await survey(dict(present[:SAMPLE]), reader)).problem:
                raise problem

        if all(problems.values()):
            return result
        try:
            async with servers.answering(ask):
                return result
        except DirectoryUnavailableError as exc:
            result["problem"], result["remedy"] = exc.why, exc.remedy
            return result

    async def _forecast(
        self, reader: Reader, typed: str
    ) -> tuple[responses.DirectoryPerson, Membership]:
        found = await reader.find(typed)
        if len(found) != 1:
            raise AccountNotFoundError(
                f"{'several people are' if found else 'nobody is'} called {typed} below {reader.base}",
                why="; ".join(one.entry.dn for one in found[:3]),
                remedy="check the name, and the base and the filter in `novacron directory show`",
                missing="user",
            )
        [person], accounts = found, self._accounts
        groups = await reader.groups_of(person)
        name = users.name_for(accounts, person)
        known, rights, refusal = accounts.view(USERS).get(name), None, None
        try:
            user = users.arriving(accounts, name, known, person, groups)
            self._ledger.plan_login(name, user, Attempt(""))
            rights = accounts.rights(user)
        except (NoAccessError, AccountConflictError) as exc:
            refusal = exc
        is_shadowed = not accounts.is_for_directory(person.name.lower())
        forecast: responses.DirectoryPerson = {
            "dn": person.entry.dn,
            "id": person.id,
            "state": person.state,
            "login_name": f"{person.name}@{reader.domain}" if is_shadowed else person.name,
            "user": name,
            "is_new": known is None,
            "groups": sorted([*groups.names, *groups.shared]),
            "cluster_role": rights.role.value if rights and rights.role else None,
            "projects": project_roles(rights.projects) if rights else [],
            "refusal": f"{refusal.what}: {refusal.why}" if refusal else None,
            "remedy": refusal.remedy if refusal else None,
        }
        return forecast, groups

    def _explain_shared_names(self, groups: Membership) -> tuple[str | None, str | None]:
        """Return the problem and the remedy if a mapped name stands for several groups."""
        mapped = {fold(group.name) for group in self._accounts.view(GROUPS).values()}
        for name, other in sorted(groups.shared.items()):
            if fold(name) in mapped:
                return (
                    f"several groups are called {name}, and the person is not in {other}; only those who are in all of them gain its role",
                    "rename one of the groups, or narrow --group-base",
                )
        return None, None

    def _check_nobody_loses_access(self, found: Survey) -> None:
        """Refuse what a mistyped base or filter would do. Who is disabled loses it in any case."""
        rights = self._accounts.rights
        losers = sorted(
            name
            for name, report in found.reports.items()
            if report.state in ("active", "removed")
            and rights(report.user).allow_anything
            and not rights(users.updated(self._accounts, *report)).allow_anything
        )
        if losers:
            raise AccountConflictError(
                f"these settings would end the access of {', '.join(losers)[:500]}",
                why="with them, the directory does not show these people, or their groups",
                remedy="check the bases and the filter; if it is intended, add --end-access",
            )

    async def _stored(self) -> tuple[Directory | None, Revision | None]:
        collections = await self._accounts.writable()
        with quorum_needed():
            return await collections.read(DIRECTORIES, DIRECTORY_KEY, within=QUORUM_TIMEOUT_SECONDS)

    async def _commit(self, revision: Revision | None, settings: Directory | None) -> None:
        key = DIRECTORY_KEY
        change = DIRECTORIES.put(key, settings) if settings else DIRECTORIES.delete(key)
        if not await self._accounts.commit([DIRECTORIES.expect(key, revision)], [change]):
            conditions.check("directory", (await self._stored())[0])
            raise AccountConflictError(
                "cannot change the directory",
                why="somebody else has changed it at the same time",
                remedy="see `novacron directory show`, and run the command again",
            )


def _existing(settings: Directory | None) -> Directory:
    if settings is None:
        raise AccountNotFoundError(
            "the cluster has no directory",
            remedy="an administrator can set one with `novacron directory set`",
            missing="directory",
        )
    return settings


def _normalized(fields: Mapping[str, Any]) -> Directory:
    """Return valid settings. A password that was just given is not sealed yet."""
    wanted = Directory.model_validate(fields)
    if wanted.user_filter:
        parse_filter(wanted.user_filter)
    # Only the certificates: the file may have a private key too.
    certificates = "\n".join(_CERTIFICATE.findall("\n".join(wanted.ca_certificate.splitlines())))
    if wanted.ca_certificate and not certificates:
        raise unreadable_ca_error()
    parsed = [parse_server(one) for one in wanted.servers]
    for server in parsed:
        if server.port in _GLOBAL_CATALOG_PORTS:
            raise AccountInvalidError(
                f"cannot use the global catalog {server}",
                why="it mixes the groups of all domains, and does not show when an account expires",
                remedy="name the domain controller without a port",
            )
    servers = tuple(dict.fromkeys(map(str, parsed)))
    return wanted.model_copy(update={"servers": servers, "ca_certificate": certificates})


def _check_password_stays(before: Directory, after: Directory) -> None:
    """Refuse to hand the stored password to a host that it was not given for."""
    old, new = ({parse_server(url).host for url in one.servers} for one in (before, after))
    if added := sorted(new - old):
        raise AccountInvalidError(
            "cannot keep the service account's password for a new server",
            why=f"{added[0]} would receive it",
            remedy=_GIVE_AGAIN,
        )
    # Without certificates, the hosts' CAs are trusted.
    old, new = (set(_CERTIFICATE.findall(one.ca_certificate)) or {""} for one in (before, after))
    if new - old:
        raise AccountInvalidError(
            "cannot keep the service account's password for a new CA",
            why="any server that this CA vouches for could receive it",
            remedy=_GIVE_AGAIN,
        )


def _describe(settings: Directory) -> responses.DirectoryView:
    conditions.show("directory", settings)
    return {
        "label": settings.label,
        "servers": list(settings.servers),
        "base": settings.base,
        "group_base": settings.group_base,
        "bind_user": settings.bind_user,
        "has_ca_certificate": bool(settings.ca_certificate),
        "name_attribute": settings.name_attribute,
        "user_filter": settings.user_filter,
        "lockout_threshold": settings.lockout_threshold,
        "recheck_seconds": settings.recheck_seconds,
    }
