"""What people type for `novacron backup files`, and what it prints, before an imitated node."""

import hashlib
import json
import sys
from contextlib import asynccontextmanager
from unittest.mock import Mock
from urllib.parse import parse_qs

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.cli.backups.files import command, downloads
from novacron.cli.backups.files.names import api_path, from_api, shown
from novacron.cli.client import NodeClient
from novacron.cli.parser import build_parser
from novacron.errors import NovaCronError
from novacron.orchestration.saved_files import names as node_names
from tests.cli.backups.files.archives import archive, file, folder

ESCAPES = "\x1b]0;x\x07\u202e\udcff"
LINK = "usr/bin"
TREES = {
    "root": None,
    "root.part1": {"EFI": {"Boot": {}}, "both": b""},
    "vg0:root": {
        "etc": {"hosts": b"", "a%20b": b"", "dev-a\\x2db.swap": b"", "12:00": b"", ESCAPES: b""},
        "root": {".ssh": {}},
        "many": {f"{number:04}": b"" for number in range(2500)},
        "bin": LINK,
        "both": b"",
    },
    "data.part2": {"Users": {"Ada": {"Größe.txt": b""}}},
}
FILE_SYSTEMS = dict(zip(TREES, ["luks", "fat", "ext4", "ntfs"], strict=True))
DISKS = {"target": "vault", "source": "8973b1ee" * 8, "vm": None}


class Node:
    """Answers as the node does for :data:`TREES`, after one call in which the reader starts."""

    project = ""

    def __init__(self):
        self.requests, self.messages, self.query = [], [], None

    def get(self, path):
        return {"targets": [{"name": "vault"}]}

    def post(self, path, request, **_):
        self.requests.append(request)
        if path == "saved-files/folder":
            return self._page(request)
        volumes = [
            {
                "name": name,
                "file_system": kind,
                "label": "Windows" if kind == "ntfs" else "",
                "size_bytes": 1 << 30,
                "problem": "it is encrypted with LUKS" if kind == "luks" else None,
            }
            for name, kind in FILE_SYSTEMS.items()
        ]
        state = "ready" if len(self.requests) > 1 else "starting"
        facts = {"step": "booting", "disks": DISKS, "vm_name": "web", "created_at": 1e9}
        return {"state": state, "volumes": volumes, **facts}

    def _page(self, request):
        found = TREES[request["volume"]]
        for name in node_names.parse_path(request["path"]):
            if isinstance(found, dict):
                found = found.get(name.decode(errors="surrogateescape"))
        if not isinstance(found, dict):
            status, code = (404, "vm.not_found") if found is None else (422, "vm.invalid")
            raise NodeClient.error_from_problem(Mock(), "list", status, {"code": code})
        start = int(request.get("cursor", 0))
        end = start + request["limit"]
        entries = [
            {
                "name": node_names.escape(name.encode(errors="surrogateescape")),
                "kind": {dict: "folder", bytes: "file", str: "link"}[type(content)],
                "link_target": content if isinstance(content, str) else None,
                "size_bytes": 0,
                "modified_at": 2e11,
                "mode": 0o644,
                "problem": None,
            }
            for name, content in [*found.items()][start:end]
        ]
        return {"entries": entries, "next_cursor": str(end) if end < len(found) else None}

    def will_send(self, data):
        end = {"end": True, "sha256": hashlib.sha256(data).hexdigest(), "left_out": []}
        self.messages = [{"name": "../ignored", "size_bytes": None}, data[:7], data[7:], end]

    @asynccontextmanager
    async def open_stream(self, client, path, what):
        self.query = {key: value for key, [value] in parse_qs(path.partition("?")[2]).items()}
        yield self

    async def receive(self):
        return self.messages.pop(0) if self.messages else None


@pytest.fixture
def node(monkeypatch, tmp_path):
    node = Node()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(command, "client_for", lambda args: node)
    monkeypatch.setattr(command, "shortener", lambda client, names: str)
    monkeypatch.setattr(downloads, "open_stream", node.open_stream)
    return node


def files(*words):
    arguments = ["backup", "files", "web", *words]
    return command.run_files(build_parser(arguments).parse_args(arguments))


@given(st.binary(min_size=1, max_size=12).filter(node_names.is_name))
def test_any_name_reaches_the_node_as_it_was_listed_and_is_shown_as_text(raw):
    name = from_api(node_names.escape(raw))
    assert node_names.parse_path(api_path([name])) == (raw,)
    assert shown(name).isprintable()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("/etc/hosts", "vg0:root /etc/hosts"),
        ("etc//./../etc/", "vg0:root /etc"),
        ("root/.ssh", "vg0:root /root/.ssh"),
        ("vg0:root", "vg0:root /"),
        ("vg0:root:/both", "vg0:root /both"),
        ("vg0:root/both", "vg0:root /both"),
        ("root.part1:both", "root.part1 /both"),
        ("/etc/a%20b", "vg0:root /etc/a%2520b"),
        ("/etc/a%2520b", "vg0:root /etc/a%2520b"),
        ("/etc/12:00", "vg0:root /etc/12:00"),
        ("/etc/dev-a\\x2db.swap", "vg0:root /etc/dev-a\\x2db.swap"),
        (f"/etc/{shown(ESCAPES)}", f"vg0:root {api_path(['etc', ESCAPES])}"),
        ("\\etc\\hosts", "vg0:root /etc/hosts"),
        ("c:\\users\\ADA\\größe.TXT", "data.part2 /Users/Ada/Größe.txt"),
        ("/users/ada/Gro\u0308ße.txt", "data.part2 /Users/Ada/Größe.txt"),
        ("windows:/users", "data.part2 /Users"),
        ("/efi/boot", "root.part1 /EFI/Boot"),
    ],
)
def test_a_path_is_understood_as_people_type_it(node, capsys, typed, meant):
    files(typed, "--json")
    listing = json.loads(capsys.readouterr().out)
    assert f"{listing['volume']} {listing['path']}" == meant


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["/both"], "choose one of: root.part1:/both, vg0:root:/both"),
        (["/etc/Hosts"], "did you mean hosts?"),
        (["/etc/gone"], "vg0:root:/etc has no gone"),
        (["/bin/ls"], "vg0:root:/bin is a link to usr/bin"),
        (["/etc/hosts/x"], "it is not a folder"),
        (["/home"], "not searched: root: it is encrypted with LUKS"),
        (["root:/home"], "LUKS"),
        (["sda1:/etc"], "there is no volume sda1"),
        (["--snapshot", "a", "--from", "b"], "only one of"),
        (["--snapshot", "a", "--at", "2h"], "leave out --at"),
        (["-o", "."], "add a path"),
        (["/etc", "--archive", "ZIP"], "add --output"),
        (["/etc", "-o", "-", "--json"], "both need standard output"),
        (["/etc", "-o", "missing/"], "cannot write missing/etc"),
    ],
)
def test_a_refusal_names_its_cause(node, words, message):
    with pytest.raises(NovaCronError) as caught:
        files(*words)
    assert message in f"{caught.value.what}: {caught.value.why}; {caught.value.remedy}"


@pytest.mark.parametrize(
    ("words", "origin"),
    [
        ([], {"target": "vault", "source": "web"}),
        (["--snapshot", "before"], {"vm": "web", "snapshot": "before"}),
        (["--site-copy"], {"site_copy": "web"}),
        (["--site", "main"], {"site_copy": "web", "site": "main"}),
    ],
)
def test_later_calls_name_the_disks_that_the_first_found(node, capsys, words, origin):
    files(*words)
    assert node.requests[0] == {**origin, "wait": 0}
    assert node.requests[1]["source"] == DISKS["source"]
    assert "cannot read root: it is encrypted with LUKS" in capsys.readouterr().out


def test_a_listing_has_every_page_and_no_control_character(node, capsys):
    files("/many")
    assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()[2:]] == [
        *TREES["vg0:root"]["many"]
    ]
    files("/etc")
    assert capsys.readouterr().out.endswith("  \\x1b]0;x\\x07\\xe2\\x80\\xae\\xff\n")


def test_a_listing_waits_out_the_rate_limit(node, capsys, monkeypatch):
    limited = NodeClient.error_from_problem(Mock(), "list", 429, {"key": "api.rate_limit"})
    last_page = node._page({"volume": "vg0:root", "path": "/many", "cursor": 2499, "limit": 1})
    monkeypatch.setattr(node, "_page", Mock(side_effect=[last_page, limited, last_page]))
    files("vg0:root:/many")
    assert capsys.readouterr().out.endswith("  2499\n")


def test_a_file_is_overwritten_only_when_asked_and_a_folder_never(node, tmp_path):
    (tmp_path / "hosts").write_text("mine")
    (tmp_path / "etc").mkdir()
    node.will_send(archive(file("hosts")))
    with pytest.raises(NovaCronError, match="already exists"):
        files("/etc/hosts", "-o", ".")
    with pytest.raises(NovaCronError, match="never merged"):
        files("/etc", "-o", ".", "--overwrite")
    files("/etc/hosts", "-o", ".", "--overwrite")
    assert (tmp_path / "hosts").read_text() == "guest"


@pytest.mark.parametrize("words", [[], ["--archive", "tar"]])
@pytest.mark.parametrize("end", [[], [{"end": True, "sha256": "0"}]])
def test_a_download_without_the_nodes_checksum_leaves_nothing(node, tmp_path, words, end):
    node.will_send(archive(folder("etc"), file("etc/hosts")))
    node.messages[-1:] = end
    with pytest.raises(NovaCronError, match="incomplete or corrupt"):
        files("/etc", "-o", ".", *words)
    assert not list(tmp_path.iterdir())


def test_an_entry_that_cannot_be_saved_is_named_and_fails_the_command(node, tmp_path, capsys):
    node.will_send(archive(folder("etc"), file(f"etc/{ESCAPES * 40}"), file("etc/hosts")))
    with pytest.raises(NovaCronError, match="1 of the entries"):
        files("/etc", "-o", "copy")
    assert f"left out etc/{shown(ESCAPES)}" in capsys.readouterr().err
    assert (tmp_path / "copy/hosts").exists()


def test_a_terminal_gets_a_file_as_text_and_no_archive(node, capsysbinary, monkeypatch):
    content = "größtes\t\x1b[2J\r\n".encode() + b"\xff"
    node.will_send(content)
    files("/etc/hosts", "-o", "-")
    assert (capsysbinary.readouterr().out, node.query["format"]) == (content, "file")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    node.will_send(content)
    files("/etc/hosts", "-o", "-")
    assert capsysbinary.readouterr().out.decode() == "größtes\t\\x1b[2J\n\\xff"
    with pytest.raises(NovaCronError, match="tar archive to a terminal"):
        files("/etc", "-o", "-")


def test_a_projects_backup_is_named_by_the_start_of_its_id(node, capsys, monkeypatch):
    monkeypatch.setitem(DISKS, "source", f"webshop_{DISKS['source']}")
    files()
    assert capsys.readouterr().out.startswith("backup 8973b1ee of web ")
