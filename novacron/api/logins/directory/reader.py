"""Finds people, their state and their groups, in Active Directory and in other directories."""

from __future__ import annotations

import contextlib
import re
import uuid
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Final, TypeVar

import sansldap as ldap

from novacron.api.logins.directory.connection import Connection, Entry, IncompleteAnswerError
from novacron.api.logins.directory.lockout import Failures, Policy
from novacron.api.logins.errors import AccountInvalidError
from novacron.api.logins.records import Directory, DirectoryState
from novacron.pacing import clock
from novacron.record import Record

BATCH: Final = 100
"""The terms of one filter, and so its results: far below the size limits of servers."""
MAX_GROUPS: Final = 2000
DEFAULT_WINDOW_SECONDS: Final = 1800.0
"""For a lock-out policy that states no window, or never forgets a failure."""

_ACTIVE_DIRECTORY: Final = "1.2.840.113556.1.4.800"
_ACCOUNT: Final = "sAMAccountName"
_CONTROL: Final = "userAccountControl"
_ACCOUNT_DISABLED: Final = 2  # A flag of the latter.
_LOCKED_FOR_GOOD: Final = "000001010000Z"  # Other times are lock-outs, which a stranger can cause.
_TICKS_PER_SECOND: Final = 10_000_000
_SECONDS_1601_TO_1970: Final = 11_644_473_600
_GROUP_CLASSES: Final = ("groupOfNames", "groupOfUniqueNames", "groupOfMembers", "posixGroup")
_OF_ACTIVE_DIRECTORY: Final = (
    *("objectGUID", "userPrincipalName", _CONTROL, "accountExpires"),
    *("badPwdCount", "badPasswordTime"),
)
_OF_OTHERS: Final = (
    *("entryUUID", "uid", "gidNumber", "shadowExpire", "nsAccountLock", "pwdAccountLockedTime"),
    *("pwdEndTime", "pwdFailureTime", "pwdReset"),
)
_LET_READ: Final = "let the service account read it"

_Item = TypeVar("_Item")


class Person(Record):
    id: str
    """The objectGUID or entryUUID, which no rename changes."""
    name: str
    state: DirectoryState
    failures: Failures
    entry: Entry


class Membership(Record):
    """The groups of one person."""

    names: set[str]
    shared: dict[str, str]
    """Further names, each with the DN of a group that has it too and does not hold the person."""


class Reader:
    """Reads as the service account. Its methods raise DirectoryUnavailableError."""

    def __init__(self, connection: Connection, settings: Directory, root: Entry) -> None:
        self.connection, self._settings = connection, settings
        self.is_active_directory = _ACTIVE_DIRECTORY in root.texts("supportedCapabilities")
        self._configuration = root.text("configurationNamingContext")
        contexts = root.texts("defaultNamingContext") or root.texts("namingContexts")
        self.base = settings.base or (contexts[0] if len(contexts) == 1 else "")
        if not self.base:
            raise connection.error("it names no single base", "give one with --base")
        around = [one for one in contexts if one and _is_within(self.base, one)]
        self._context = max(around, key=len, default=self.base)
        self._group_base = settings.group_base or self._context
        self.domain = ".".join(re.findall(r"(?:^|,)dc=([^,]+)", _normal(self._context))) or "ldap"
        usual = _ACCOUNT if self.is_active_directory else "uid"
        self._name_attribute = settings.name_attribute or usual
        # A reader lasts for one login or one recheck, in which many people share their groups.
        self._names_of_sids: dict[bytes, list[str]] = {}
        self._parents: dict[str, list[Entry]] = {}
        self._groups_called: dict[bytes, set[str]] = {}

    @classmethod
    async def open(cls, connection: Connection, settings: Directory) -> Reader:
        wanted = "supportedCapabilities", "namingContexts", "defaultNamingContext"
        root = await connection.read("", (*wanted, "configurationNamingContext"))
        return cls(connection, settings, root)

    async def find(self, typed: str) -> list[Person]:
        """Return those who are called *typed*: NAME, NAME@DOMAIN or DOMAIN\\NAME."""
        prefix, backslash, rest = typed.partition("\\")
        if backslash and prefix.lower() in (self.domain, await self._short_domain()):
            return await self._people(_equals(self._name_attribute, rest))
        name, at, domain = typed.rpartition("@")
        spellings = [_equals("userPrincipalName", typed)] if at and self.is_active_directory else []
        spellings.append(_equals(self._name_attribute, typed))
        if at and domain.lower() == self.domain:
            spellings.append(_equals(self._name_attribute, name))
        for spelling in spellings:
            if found := await self._people(spelling):
                return found
        return []

    async def by_id(self, ids: Sequence[str]) -> dict[str, Person]:
        def term(id: str) -> ldap.LDAPFilter:
            if self.is_active_directory:
                return ldap.FilterEquality("objectGUID", uuid.UUID(id).bytes_le)
            return _equals("entryUUID", id)

        found: dict[str, Person] = {}
        for batch in _batches(ids):
            found |= {one.id: one for one in await self._people(_any(map(term, batch)))}
        return found

    async def check_shows_people(self) -> None:
        """Raise unless the service account can read somebody but itself."""
        own = _normal(self._settings.bind_user)
        for one in await self._people(ldap.FilterPresent(self._name_attribute), first=2):
            names = _normal(one.entry.dn), one.entry.text("userPrincipalName").lower()
            if own not in names and one.name.lower() not in re.split(r"[@\\]", own):
                return
        raise self.connection.incomplete(
            f"it shows no people below {self.base}",
            "check the base, the user filter and the name attribute, and what the service account may read",
        )

    async def groups_of(self, person: Person) -> Membership:
        """Return the person's groups: also the primary one, and those that hold them."""
        if self.is_active_directory:
            return Membership(await self._token_groups(person), {})  # A domain's names are unique.
        entry = person.entry
        terms = [*_holds(entry.dn), *(_equals("memberUid", uid) for uid in entry.texts("uid"))]
        terms += [_equals("gidNumber", gid) for gid in entry.texts("gidNumber")]
        waiting, seen = await self._groups(_any(terms)), dict[str, Entry]()
        while waiting:
            if (group := waiting.pop()).dn in seen:
                continue  # Groups may hold each other.
            seen[group.dn] = group
            if len(seen) > MAX_GROUPS:
                raise self.connection.incomplete(
                    f"{entry.dn} is in more than {MAX_GROUPS} groups", "narrow --group-base"
                )
            if group.dn not in self._parents:
                self._parents[group.dn] = await self._groups(_any(_holds(group.dn)))
            waiting += self._parents[group.dn]
        if not (names := {name for group in seen.values() for name in group.texts("cn")}):
            await self.check_shows_groups()
        await self._find_groups_called(names)
        shared = {
            name: min(others)
            for name in names
            if (others := self._groups_called.get(fold(name), set()) - seen.keys())
        }
        return Membership(names - shared.keys(), shared)

    async def _find_groups_called(self, names: Iterable[str]) -> None:
        for batch in _batches([name for name in names if fold(name) not in self._groups_called]):
            groups = await self._groups(_any(_equals("cn", name) for name in batch))
            found: dict[bytes, set[str]] = {fold(name): set() for name in batch}
            for group in groups:
                for name in found.keys() & map(fold, group.texts("cn")):
                    found[name].add(group.dn)
            self._groups_called |= found

    async def check_shows_groups(self) -> None:
        """Raise unless the service account can read some group, and who is in it."""
        members = ("objectSid",) if self.is_active_directory else ("member", "uniqueMember")
        readable = _any(map(ldap.FilterPresent, (*members, "memberUid", "gidNumber")))
        if not await self._groups(readable, first=1):
            raise self.connection.incomplete(
                f"it shows no groups below {self._group_base}",
                "check --group-base, and what the service account may read",
            )

    async def lockout_policy(self) -> Policy:
        """Return the strictest of the policies that the service account can read, and of the setting."""
        found = [(self._settings.lockout_threshold, DEFAULT_WINDOW_SECONDS)]
        if self.is_active_directory:
            names = "lockoutThreshold", "lockOutObservationWindow"
            fine = [f"msDS-{name}" for name in names]
            entries = [await self.connection.read(self._context, names)]
            entries += await self._policies("msDS-PasswordSettings", fine)
            for entry in entries:
                threshold, ticks = (
                    entry.number(one) or entry.number(f"msDS-{one}") or 0 for one in names
                )
                found.append((threshold, abs(ticks) / _TICKS_PER_SECOND))
        else:
            wanted = "pwdLockout", "pwdMaxFailure", "pwdFailureCountInterval"
            found += [
                (entry.number(wanted[1]) or 0, entry.number(wanted[2]) or 0)
                for entry in await self._policies("pwdPolicy", wanted)
                if entry.text(wanted[0]).upper() == "TRUE"
            ]
        if not (locking := [one for one in found if one[0] > 0]):
            return Policy(0, 0.0)
        # Active Directory writes "never" as the longest time that it can hold.
        windows = (one if 0 < one < 1e9 else DEFAULT_WINDOW_SECONDS for _, one in locking)
        return Policy(min(threshold for threshold, _ in locking), max(windows))

    async def _policies(self, kind: str, attributes: Sequence[str]) -> list[Entry]:
        # The service account need not be allowed to search outside the base.
        with contextlib.suppress(IncompleteAnswerError):
            filter = _equals("objectClass", kind)
            return await self.connection.search(self._context, filter, attributes, first=BATCH)
        return []

    async def _short_domain(self) -> str:
        if self.is_active_directory and self._configuration:
            partitions = f"CN=Partitions,{self._configuration}"
            own = _equals("nCName", self._context)
            for entry in await self.connection.search(partitions, own, ["nETBIOSName"]):
                return entry.text("nETBIOSName").lower()
        return self.domain.partition(".")[0]

    async def _people(self, filter: ldap.LDAPFilter, *, first: int = 0) -> list[Person]:
        terms, attributes = [filter], list[str](_OF_OTHERS)
        if self.is_active_directory:
            terms += [_equals("objectCategory", "person"), _equals("objectClass", "user")]
            attributes = list(_OF_ACTIVE_DIRECTORY)
        if self._settings.user_filter:
            terms.append(parse_filter(self._settings.user_filter))
        entries = await self.connection.search(
            self.base, ldap.FilterAnd(terms), [*{*attributes, self._name_attribute}], first=first
        )
        return [self._person(entry) for entry in entries]

    def _person(self, entry: Entry) -> Person:
        attribute = "objectGUID" if self.is_active_directory else "entryUUID"
        try:
            if self.is_active_directory:
                id = uuid.UUID(bytes_le=b"".join(entry.values(attribute)))
            else:
                id = uuid.UUID(entry.text(attribute))
        except ValueError:
            why = f"it shows no {attribute} of {entry.dn}"
            raise self.connection.incomplete(why, _LET_READ) from None
        read = _state_in_active_directory if self.is_active_directory else _state_elsewhere
        return Person(str(id), entry.text(self._name_attribute), *read(entry, clock.wall()), entry)

    async def _token_groups(self, person: Person) -> set[str]:
        # Only a search for the one entry computes them.
        sids = (await self.connection.read(person.entry.dn, ["tokenGroups"])).values("tokenGroups")
        # Everybody has both. Without the second, nobody would ever look disabled.
        for name, values in (("tokenGroups", sids), (_CONTROL, person.entry.values(_CONTROL))):
            if not values:
                raise self.connection.incomplete(
                    f"it shows no {name} of {person.entry.dn}",
                    f"{_LET_READ}, as the group Pre-Windows 2000 Compatible Access may",
                )
        for batch in _batches([sid for sid in sids if sid not in self._names_of_sids]):
            groups = await self._groups(_any(ldap.FilterEquality("objectSid", s) for s in batch))
            found = {b"".join(one.values("objectSid")): one for one in groups}
            for sid in batch:
                self._names_of_sids[sid] = found[sid].texts(_ACCOUNT) if sid in found else []
        if not (names := {name for sid in sids for name in self._names_of_sids[sid]}):
            await self.check_shows_groups()
        return names

    async def _groups(self, filter: ldap.LDAPFilter, *, first: int = 0) -> list[Entry]:
        classes = ("group",) if self.is_active_directory else _GROUP_CLASSES
        attributes = ["objectSid", _ACCOUNT] if self.is_active_directory else ["cn"]
        both = ldap.FilterAnd([_any(_equals("objectClass", one) for one in classes), filter])
        return await self.connection.search(self._group_base, both, attributes, first=first)


def fold(group: str) -> bytes:
    """Bytes fold only ASCII, so no other letter can pass for one of a mapped name."""
    return group.encode().lower()


def parse_filter(text: str) -> ldap.LDAPFilter:
    """Parse the filter that an administrator has set."""
    try:
        return ldap.LDAPFilter.from_string(text)
    except (ValueError, RecursionError) as exc:
        raise AccountInvalidError(
            "invalid user filter", why=str(exc)[:200], remedy="write it like (employeeType=staff)"
        ) from None


def _state_in_active_directory(entry: Entry, now: float) -> tuple[DirectoryState, Failures]:
    def time(name: str) -> float:
        return (entry.number(name) or 0) / _TICKS_PER_SECOND - _SECONDS_1601_TO_1970

    failures = Failures(entry.number("badPwdCount") or 0, time("badPasswordTime"))
    if (entry.number(_CONTROL) or 0) & _ACCOUNT_DISABLED:
        return "disabled", failures
    has_expired = entry.number("accountExpires") and time("accountExpires") <= now
    return "expired" if has_expired else "active", failures


def _state_elsewhere(entry: Entry, now: float) -> tuple[DirectoryState, Failures]:
    times = _times(entry, "pwdFailureTime")
    failures = Failures(len(times), max(times, default=0.0))
    is_locked = entry.text("pwdAccountLockedTime") == _LOCKED_FOR_GOOD
    if is_locked or entry.text("nsAccountLock").lower() == "true":
        return "disabled", failures
    ends = _times(entry, "pwdEndTime")
    if (day := entry.number("shadowExpire")) is not None and day >= 0:
        ends.append(day * 86400.0)
    return "expired" if any(end <= now for end in ends) else "active", failures


def _times(entry: Entry, name: str) -> list[float]:
    """Parse generalized times, in which the minutes, the seconds and a fraction are optional."""
    times = []
    for text in entry.texts(name):
        if match := re.fullmatch(r"([0-9]{8})([0-9]{2,6})(?:[.,][0-9]+)?(Z|[+-][0-9]+)", text):
            with contextlib.suppress(ValueError, OverflowError):
                time = datetime.fromisoformat(f"{match[1]}T{match[2]}{match[3]}")
                times.append(time.astimezone(UTC).timestamp())
    return times


def _equals(attribute: str, text: str) -> ldap.LDAPFilter:
    return ldap.FilterEquality(attribute, text.encode())


def _any(terms: Iterable[ldap.LDAPFilter]) -> ldap.LDAPFilter:
    return ldap.FilterOr(list(terms))


def _holds(dn: str) -> list[ldap.LDAPFilter]:
    return [_equals("member", dn), _equals("uniqueMember", dn)]


def _batches(items: Sequence[_Item]) -> Iterator[Sequence[_Item]]:
    return (items[start : start + BATCH] for start in range(0, len(items), BATCH))


def _normal(dn: str) -> str:
    return re.sub(r"\s*([,=])\s*", r"\1", dn).lower()


def _is_within(dn: str, ancestor: str) -> bool:
    return f",{_normal(dn)}".endswith(f",{_normal(ancestor)}")
