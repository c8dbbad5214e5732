"""Every command of the parser, run on an installed host by root, by a member and by an outsider.

A new command is run without an entry here. One that takes a path needs a line in ``LINES`` which
names it, and must open it inside ``rights.reading`` or ``rights.writing``.
"""

from __future__ import annotations

import argparse
import json
import re
import shlex
import subprocess
from collections.abc import Iterator

import pytest

from novacron.cli.parser import build_parser
from novacron.orchestration.sites.pairing.tokens import SiteToken
from tests.cli.admin.host import GROUP, Host

SSH_KEY = b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl a@b\n"

LINES = {
    # {who} keeps the two users' files and names apart; {self} is the node's own peer address.
    "boot": [
        "--check",
        "--plan",
        "--analyze json -o ./{who}.json",
        "--analyze blame --boot ./{who}.json",
    ],
    "status": ["", "--config ./own.yaml", "--token-file ./admin.token --ca-file ./ca.pem"],
    "logs": ["", "--config ./own.yaml"],
    "send": ["./disk.raw {self}:x --deadline 1s"],
    "receive": ["{self}:x ./{who}.received --deadline 1s"],
    "transfers limit": ["nothing 1M"],
    "hde train": ["--samples ./samples --size 1024 --output ./{who}.dictionary"],
    "config check": ["", "./own.yaml"],
    "config explain": ["api.port"],
    "join": ["{rest} --token-file ./join.token"],
    "cluster join": ["--token-file ./join.token"],
    "cluster maintain": ["--run true --timeout 1s --dry-run"],
    "cluster backup": ["./{who}.cluster"],
    "cluster restore": ["./backup.ncb --yes"],
    "token create": ["{who} --role viewer --output ./{who}.token"],
    "token rotate": ["{token} --output ./{who}.rotated"],
    "token revoke": ["nothing"],
    "keys init": ["--to file:{data}/{who}.key"],
    "audit export": ["--output ./{who}.jsonl"],
    "audit verify": ["", "--path ./audit.jsonl", "--anchors ./anchors.json"],
    "database backup": ["", "./{who}.ncb"],
    "database verify": ["", "./backup.ncb"],
    "database restore": ["./backup.ncb --yes"],
    "database copy": ["--from sqlite:./disk.raw --to postgresql"],
    "access check": ["--role viewer vm.read"],
    "vm create": [
        "{who} --no-start --memory 64M --disk 1M --kernel ./kernel --initrd ./disk.raw",
        "{who}-iso --dry-run --memory 64M --iso ./disk.raw --ssh-key ./key.pub --user-data ./user-data",
        "{who}-dc --dry-run --os windows --image nothing --password-file ./admin.token",
    ],
    "vm clone": ["nothing other", "nothing other --password-file ./admin.token"],
    "vm start": ["nothing", "--tag nothing"],
    "vm stop": ["nothing", "--tag nothing"],
    "vm restart": ["nothing", "--tag nothing"],
    "apply": ["./site.yaml --dry-run"],
    "vm export": ["{who} ./{who}.tar"],
    "vm import": ["./{who}.tar --name {who}-again", "./100.conf --disk sata0=./disk.raw"],
    "vm edit": ["nothing --memory 1G"],
    "vm migrate": ["nothing --to other"],
    "vm recover": ["nothing"],
    "vm exec": ["nothing true"],
    "vm port": ["nothing 22"],
    "vm disk add": ["nothing data 1M"],
    "vm disk move": ["nothing data --pool local"],
    "vm cdrom insert": ["nothing tools"],
    "vm cdrom eject": ["nothing"],
    "vm rebuild": [
        "nothing --yes --user-data ./user-data --ssh-key ./key.pub",
        "nothing --yes --kernel ./kernel --initrd ./disk.raw",
        "nothing --yes --password-file ./admin.token",
    ],
    "vm firmware": ["nothing --uefi"],
    "vm disk limit": ["nothing data --iops 5"],
    "pool add": ["fast --rbd vms --ceph-config ./key.pub --keyring ./admin.token"],
    "vm disk resize": ["nothing data 2M"],
    "vm nic edit": ["nothing --rate-limit 1Mbit"],
    "network edit": ["nothing --no-nat"],
    "project edit": ["nothing --cpus 1"],
    "site join": ["nothing ./site.token"],
    "site edit": ["nothing --storage 1G"],
    "site protect": ["nothing --to other"],
    "site unprotect": ["nothing --from other"],
    "site discard": ["nothing --yes"],
    "site test": ["nothing"],
    "site switch": ["nothing --to other"],
    "site promote": ["nothing"],
    "source add": [
        "nothing --libvirt no/host --host-key-file ./key.pub --ssh-key-file ./key.pub",
        "nothing --libvirt no/host --host-key-file ./key.pub --password-file ./admin.token",
    ],
    "source edit": [
        "nothing --host-key-file ./key.pub --ssh-key-file ./key.pub",
        "nothing --password-file ./admin.token",
    ],
    "user edit": ["nothing --disable"],
    "backup target add": [
        "vault nowhere --password-file ./admin.token --s3-secret-key-file ./admin.token --s3-ca-file ./ca.pem"
        " --ssh-key-file ./key.pub --ssh-known-hosts-file ./key.pub"
    ],
    "alerts receiver add": [
        "nothing webhook --url-file ./admin.token --authorization-file ./admin.token"
        " --password-file ./admin.token --server-ca-file ./ca.pem"
    ],
    "backup restore": ["nothing"],
    "backup files": ["nothing", "nothing /etc/hosts --output ./{who}.hosts"],
    "backup give": ["nothing --to-project nothing"],
    "trash purge": ["nothing", "--all"],
    "image import": ["./disk.raw --name {who} --sha256 ./SHA256SUMS"],
    "image create": ["nothing --from-vm nothing"],
    "context add": ["{who} {rest} --token-file ./admin.token --ca-file ./ca.pem"],
    "provider set": ["{rest} --client-id x --public --provider-ca ./ca.pem"],
    "provider edit": ["--provider-ca ./ca.pem"],
    "directory set": [
        "no/host --bind-user x --password-file ./admin.token --directory-ca ./ca.pem"
    ],
    "directory edit": ["--password-file ./admin.token --directory-ca ./ca.pem"],
    "cluster test": ["--vm nothing --report ./{who}.report"],
    "group map": ["nothing --role viewer"],
    "support bundle": ["--output ./{who}.tar.gz"],
    "ml train": ["bandwidth --traces ./samples"],
}
"""The arguments of commands for which "nothing" in each required place will not do."""

WRITTEN = ("json", "dictionary", "token", "rotated", "jsonl", "ncb", "tar", "tar.gz")
STOPS_THE_NODE = "stop"
"""Run by test_joining.py."""

OPEN_TO_ALL = ("context", "login", "help", "proto", "completion", "config", "hde show")
_SHARED_OPTIONS = ("config", "data_dir", "token_file", "ca_file")
_REFUSED = re.compile(
    r"Traceback|[Pp]ermission|not permitted|not allowed|with sudo|refusing|usage:"
)


def commands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, argparse.ArgumentParser]]:
    below = [one for one in parser._actions if isinstance(one, argparse._SubParsersAction)]
    if not below:
        yield parser.prog.removeprefix("novacron "), parser
    for action in below:
        for command in dict.fromkeys(action.choices.values()):
            yield from commands(command)


def lines(name: str, parser: argparse.ArgumentParser) -> list[str]:
    required = [one for one in parser._actions if one.required and not one.option_strings]
    words = [
        next(iter(one.choices or ["nothing"])) for one in required if one.nargs not in ("*", "...")
    ]
    return [f"{name} {line}" for line in LINES.get(name, [" ".join(words)])]


def test_every_path_that_a_command_takes_is_tried_with_a_file_in_the_home() -> None:
    untried = []
    for name, parser in commands(build_parser()):
        for action in parser._actions:
            is_path = re.search("FILE|DIR|(?<!NODE:)PATH|BACKUP", str(action.metavar))
            if is_path and action.dest not in _SHARED_OPTIONS:
                tried = (
                    parser.parse_args(shlex.split(re.sub("{.*?}", "x", line)))
                    for line in LINES.get(name, ())
                )
                if not any(_names_home(getattr(args, action.dest)) for args in tried):
                    untried.append(f"{name}: {action.dest}")
    assert not untried


def _names_home(value: object) -> bool:
    return bool(value) and str(value) != "."


@pytest.fixture(scope="module")
def words(host: Host) -> dict[str, str]:
    """Fills the member's home, and returns what ``LINES`` leaves open."""
    host.write("disk.raw", b"disk" * 2**18)
    host.write("kernel", bytes(0x202) + b"HdrS" + bytes(4096))
    host.write("key.pub", SSH_KEY)
    host.write("user-data", b"#cloud-config\n")
    host.write("site.yaml", b"vms: {new: {disks: {root: {size: 1M}}, ssh_keys: key.pub}}")
    host.write("100.conf", b"name: imported\nmemory: 64\nsata0: local:vm-100-disk-0,size=1M\n")
    host.write("anchors.json", b'{"anchors": []}')
    host.write("own.yaml", host.configuration.read_bytes())
    host.write("admin.token", (host.data / "secrets/admin.token").read_bytes())
    host.write("ca.pem", (host.data / "pki/ca.pem").read_bytes())
    host.write("SHA256SUMS", subprocess.check_output(["sha256sum", "disk.raw"], cwd=host.home))
    (host.home / "samples").mkdir()
    subprocess.run(["chown", "--reference", host.home, host.home / "samples"], check=True)
    for number in range(300):
        message = {"node": f"node-{number % 7}", "sequence": number**3, "state": "running " * 20}
        host.write(f"samples/{number}", json.dumps(message).encode())
    host.ok("sudo", "token", "create", "--role", "node", "--output", "join.token")
    host.ok("sudo", "database", "backup", "backup.ncb")
    host.ok("sudo", "audit", "export", "--output", "audit.jsonl")
    token = json.loads(host.ok("sudo", "token", "create", "spare", "--role", "viewer", "--json"))
    addresses = json.loads((host.data / "ready.json").read_text())["addresses"]
    site_token = SiteToken("a" * 32, "b" * 64, ("c" * 64,), 1, (addresses["peer"],))
    host.write("site.token", site_token.encode().encode())
    return {
        "data": str(host.data),
        "rest": addresses["rest"],
        "self": addresses["peer"],
        "token": token["id"],
    }


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("who", ["sudo", "member"])
def test_an_administrator_runs_every_command(host: Host, words: dict[str, str], who: str) -> None:
    """Many fail, since there is no VM called "nothing". None may fail for lack of rights."""
    refused = {}
    for name, parser in commands(build_parser()):
        for line in () if name == STOPS_THE_NODE else lines(name, parser):
            if name.startswith("context") and who == "sudo":
                continue  # Root's contexts are in root's home, which this host does not have.
            result = host.run(who, *shlex.split(line.format(who=who, **words)))
            if result.status not in (0, 1, 3, 125) or _REFUSED.search(result.err):
                refused[line] = result.err
    assert not refused
    assert [kind for kind in WRITTEN if not (host.home / f"{who}.{kind}").exists()] == []
    assert host.strangers() == []


@pytest.mark.timeout(600)
def test_anybody_else_is_told_the_group(host: Host, words: dict[str, str]) -> None:
    untold = {}
    for name, parser in commands(build_parser()):
        line = lines(name, parser)[0]
        # What needs a file of theirs fails on that, and may not need the node at all.
        if not name.startswith(OPEN_TO_ALL) and "./" not in line:
            result = host.run("outsider", *shlex.split(line.format(who="outsider", **words)))
            said = " ".join((result.out + result.err).split())
            if result.status == 0 or f"group {GROUP}" not in said:
                untold[line] = said
    assert not untold, untold
