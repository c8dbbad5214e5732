"""Reads a declarative file, and collects its problems with their line numbers."""

from __future__ import annotations

import argparse
import contextlib
import difflib
import os
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from novacron.cli.client_errors import NodeRefusedError, ResourceMissingError
from novacron.cli.declarative import keys
from novacron.cli.declarative.keys import Key, Keys
from novacron.cli.declarative.relative_names import is_own
from novacron.cli.declarative.values import as_text
from novacron.cli.project_selection import parse_project
from novacron.cli.sites.arguments import parse_site
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import (
    MAX_FILE_BYTES,
    parse_full_name,
    parse_name,
    read_file,
    read_keys,
    read_user_data,
)
from novacron.config.documents import DocumentError, Node, to_python
from novacron.config.yaml_document import parse_yaml
from novacron.errors import VmError
from novacron.units import MIB
from novacron.vm.cloud_init.ssh_keys import read_ssh_key
from novacron.vm.cloud_init.text_files import read_text

MAX_PROBLEMS = 50
_MAX_PROBLEM_CHARACTERS = 400
_Parse = Callable[[str], str]


class Entry(dict[str, Any]):
    """What the file declares of one VM, disk, network, …, by the API's field names."""

    def __init__(self, name: str, line: int) -> None:
        self.name = name
        self.line = line
        self.lines: dict[str, int] = {}

    def line_of(self, field: str) -> int:
        return self.lines.get(field, self.line)


class Site:
    """The entries of a file, by their names in lower case."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.mark: dict[str, str] = {}
        """The field that marks what a named file creates; empty without a name."""
        self.project = ""
        """The one that the file names, if any."""
        self.prunes = False
        self.vms: dict[str, Entry] = {}
        self.networks: dict[str, Entry] = {}
        self.schedules: dict[str, Entry] = {}
        self.projects: dict[str, Entry] = {}
        self.partners: dict[str, Entry] = {}
        """The grants of paired sites."""
        self.protections: dict[str, Entry] = {}
        self.away: dict[str, str] = {}
        """The site of each VM that runs at another, whether or not the file lists it."""
        self.problems: set[tuple[int, str]] = set()

    def has_created(self, view: Mapping[str, Any]) -> bool:
        """Return whether a VM, disk, NIC, network, … was created under the file's name."""
        # Another project may apply the same file.
        is_marked = bool(self.mark) and view.get("managed_by") == self.mark["managed_by"]
        return is_marked and is_own(view.get("name") or "")

    def report(self, line: int, text: str) -> None:
        self.problems.add((line, text[:_MAX_PROBLEM_CHARACTERS]))
        if len(self.problems) >= MAX_PROBLEMS:
            self.raise_problems()

    @contextlib.contextmanager
    def checking(self, line: int, prefix: str = "") -> Iterator[None]:
        """Report the block's refusal of a value as a problem of *line*."""
        try:
            yield
        except (ValueError, OverflowError, argparse.ArgumentTypeError) as error:
            self.report(line, f"{prefix}{error}")
        except (VmError, ArgumentError, NodeRefusedError, ResourceMissingError) as error:
            if len(self.problems) >= MAX_PROBLEMS:
                raise
            # Options of other commands are no remedy here.
            remedy = f"; {error.remedy}" if error.remedy and "--" not in error.remedy else ""
            self.report(line, prefix + ": ".join(filter(None, (error.what, error.why))) + remedy)

    def raise_problems(self) -> None:
        if self.problems:
            raise ArgumentError(
                f"cannot apply {self.name}; nothing was changed",
                why="\n".join(
                    f"{self.name}:{line}: {text}" for line, text in sorted(self.problems)
                ),
            )


def read_site(file: str, *, prunes: bool = False) -> Site:
    """Read *file*, or standard input for ``-``. Raises ArgumentError with all that is invalid."""
    site, path = Site("stdin" if file == "-" else file), Path(file).expanduser()
    site.prunes = prunes
    data = sys.stdin.buffer.read(MAX_FILE_BYTES + 1) if file == "-" else read_file(path, "the file")
    if len(data) > MAX_FILE_BYTES:
        raise ArgumentError(f"standard input exceeds {MAX_FILE_BYTES // MIB} MiB")
    text = read_text(data, f"read {site.name}")
    try:
        root = parse_yaml(text, verbatim=True)
    except DocumentError as error:
        site.report(error.line, error.message)
        for pasted, name in (("\xa0", "a no-break space"), ("```", "a Markdown fence")):
            if pasted in text:
                site.report(text.partition(pasted)[0].count("\n") + 1, f"this line has {name}")
    else:
        _Reader(site, path.parent).read(root)
    site.raise_problems()
    return site


class _Reader:
    def __init__(self, site: Site, directory: Path) -> None:
        self._site = site
        self._directory = directory

    def read(self, root: Node) -> None:
        site = self._site
        sections = self._entry("", root, keys.FILE, keys.SECTIONS)
        site.project = sections.pop("project", "")
        site.mark = {field: sections.pop(field) for field in keys.FILE if field in sections}
        if not sections and not site.problems:
            site.report(
                1, f"the file has no {', '.join(keys.SECTIONS[:-1])} or {keys.SECTIONS[-1]}"
            )
        site.vms = {
            name.lower(): self._vm(name, node) for name, node in self._named(sections.get("vms"))
        }
        site.networks = self._entries(sections.get("networks"), keys.NETWORK)
        site.schedules = self._entries(sections.get("backup_schedules"), keys.SCHEDULE)
        site.projects = self._entries(sections.get("projects"), keys.PROJECT, parse_project)
        site.partners = self._entries(sections.get("sites"), keys.GRANT, parse_site)
        site.protections = self._entries(sections.get("protections"), keys.PROTECTION)

    def _mapping(self, node: Node) -> dict[str, Node]:
        """Return a mapping's members, with those that ``<<`` merges in."""
        if not isinstance(node.value, dict):
            if node.value:
                self._site.report(node.line, "expected lines of `key: value`")
            return {}
        own = dict(node.value)
        merged: dict[str, Node] = {}
        for source in _items(own.pop("<<", None)):
            merged = self._mapping(source) | merged
        return merged | own

    def _members(self, node: Node, known: Collection[str]) -> dict[str, Node]:
        found: dict[str, Node] = {}
        for typed, member in self._mapping(node).items():
            name = typed.strip().lower().replace("-", "_")
            if name in found:
                self._site.report(member.line, f"{name} is already in line {found[name].line}")
            elif name in known:
                found[name] = member
            elif not name.startswith("x_"):  # A place for anchors, as in Compose.
                close = difflib.get_close_matches(name[:40], known, 1)
                hint = f"did you mean {close[0]}?" if close else f"use {', '.join(known)}"
                self._site.report(member.line, f"unknown key {typed!r}; {hint}")
        return found

    def _named(
        self, node: Node | None, parse: _Parse = parse_full_name
    ) -> Iterator[tuple[str, Node]]:
        """Yield the members of a mapping by name, or of a list whose items have a ``name``."""
        found: list[tuple[Any, Node]] = []
        if node is not None and isinstance(node.value, list):
            for item in node.value:
                members = self._mapping(item)
                if "name" in members:
                    found.append((members.pop("name").value, item._replace(value=members)))
                else:
                    self._site.report(item.line, "name is missing")
        elif node is not None:
            found += self._mapping(node).items()
        lines: dict[str, int] = {}
        for name, member in found:
            with self._site.checking(member.line):
                name = parse(as_text(name))
                if name.lower() in lines:
                    raise ValueError(f"{name} is already in line {lines[name.lower()]}")
                lines[name.lower()] = member.line
            yield str(name), member

    def _entries(
        self, node: Node | None, table: Keys, parse: _Parse = parse_full_name
    ) -> dict[str, Entry]:
        named = self._named(node, parse)
        return {name.lower(): self._entry(name, one, table) for name, one in named}

    def _entry(self, name: str, node: Node, table: Keys, nested: Collection[str] = ()) -> Entry:
        """Read the keys of *table*; those of *nested* stay nodes."""
        entry = Entry(name, node.line)
        fields = {key.name: field for field, key in table.items()} | {one: one for one in nested}
        for key, member in self._members(node, fields).items():
            field = fields[key]
            entry.lines[field] = member.line
            if key in nested:
                entry[field] = member
                if self._site.prunes and key != "firewall" and member.value == "":
                    self._report_null(key, member, "[]" if key == "nics" else "{}")
            elif self._has_valid_items(table[field], member):
                with self._site.checking(member.line, f"{key}: "):
                    entry[field] = table[field].read(given := to_python(member))
                    if entry[field] in ([], {}) and _is_null(given):
                        self._report_null(key, member, str(entry[field]))
        return entry

    def _report_null(self, key: str, node: Node, empty: str) -> None:
        """A template's variable without a value must not remove what the key lists."""
        self._site.report(node.line, f"{key}: the value is missing; for none, write {empty}")

    def _has_valid_items(self, key: Key, node: Node) -> bool:
        """Check each item of a list alone, for its own line number."""
        before = len(self._site.problems)
        for item in node.value if isinstance(node.value, list) else ():
            with self._site.checking(item.line, f"{key.name}: "):
                key.read([to_python(item)])
        return len(self._site.problems) == before

    def _vm(self, name: str, node: Node) -> Entry:
        vm = self._entry(name, node, keys.VM, keys.VM_SECTIONS)
        # So that a VM whose creation was interrupted is started by the next run.
        vm.setdefault("state", "running")
        if "disks" in vm:
            vm["disks"] = self._entries(vm["disks"], keys.DISK, parse_name)
        if "nics" in vm:
            vm["nics"] = [*map(self._nic, _items(vm["nics"]))]
        if "firewall" in vm:
            vm["firewall"] = self._firewall(vm["firewall"])
        with self._site.checking(vm.line_of("ssh_keys")):
            if "ssh_keys" in vm:
                found = (key for text in vm["ssh_keys"] for key in self._ssh_keys(text.strip()))
                vm["ssh_keys"] = [*dict.fromkeys(found)]
        with self._site.checking(vm.line_of("user_data_file")):
            if "user_data_file" in vm:
                if "user_data" in vm:
                    raise ValueError("give either user_data or user_data_file")
                vm["user_data"] = read_user_data(self._path(vm.pop("user_data_file")))
        if "password_file" in vm:
            vm["password_file"] = self._path(vm["password_file"])
        return vm

    def _nic(self, node: Node) -> Entry:
        if isinstance(node.value, str):
            node = node._replace(value={"network": node})
        nic = self._entry("", node, keys.NIC)
        if ("network" in nic.lines) == ("bridge" in nic.lines):
            self._site.report(node.line, "a NIC needs either a network or a bridge")
        return nic

    def _firewall(self, node: Node) -> Entry:
        firewall = self._entry("", node, keys.FIREWALL)
        for direction in ("in", "out"):
            rules = [rule for rule in firewall.get("rules", ()) if rule["direction"] == direction]
            # As with `vm firewall`: allowing something means that the rest is not allowed.
            if rules and rules[0]["action"] == "allow":
                firewall.setdefault(f"{direction}bound", "deny")
        return firewall

    def _ssh_keys(self, text: str) -> Collection[str]:
        if not text or text.startswith("#"):
            return ()
        is_key = " AAAA" in text or "PRIVATE KEY" in text
        return read_ssh_key(text) if is_key else read_keys(self._path(text))

    def _path(self, text: str) -> str:
        return str(self._directory / os.path.expanduser(text))


def _is_null(given: Any) -> bool:
    """The parser reads null as empty text."""
    return bool(given and all(map(_is_null, given))) if isinstance(given, list) else given == ""


def _items(node: Node | None) -> list[Node]:
    if node is None or not node.value:
        return []
    return node.value if isinstance(node.value, list) else [node]
