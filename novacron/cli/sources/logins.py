"""The host key and the credentials of a source, from options or from the terminal."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from novacron.cli.client import NodeClient
from novacron.cli.options import one_of, option
from novacron.cli.output.result import can_ask, confirmed
from novacron.cli.output.tables import cell
from novacron.cli.people.prompts import require_confidential
from novacron.cli.people.secret_files import read_password
from novacron.cli.sources.calls import SOURCE_TIMEOUT_SECONDS, parse_source_text
from novacron.cli.stored import ArgumentError
from novacron.cli.vm.arguments import MAX_FILE_BYTES, read_file, read_secret
from novacron.parsing.text import format_size
from novacron.vm.cloud_init.text_files import read_text
from novacron.vm.sources import known_hosts
from novacron.vm.sources.destinations import parse_destination

if TYPE_CHECKING:
    from novacron import responses

HOST_KEY_OPTIONS = (
    option(
        "--host-key FINGERPRINT",
        "the host's fingerprint, SHA256:…, or its public key",
        type=parse_source_text,
    ),
    option("--host-key-file FILE", "the host's public key, or a known_hosts file"),
)
CREDENTIAL_OPTIONS = (
    option("--ssh-key-file FILE", "a private key without passphrase; - for standard input"),
    option("--password-file FILE", "the user's password; - for a prompt or standard input"),
)
LOGIN_OPTIONS = (one_of(*HOST_KEY_OPTIONS), one_of(*CREDENTIAL_OPTIONS))


def given_host_key(args: argparse.Namespace, address: Callable[[], str]) -> str | None:
    """Return the request's ``host_key``. Of a known_hosts file, only keys of *address* are sent."""
    if (name := args.host_key_file) is None:
        given: str | None = args.host_key
        return given
    what = f"cannot use {'standard input' if name == '-' else name} as a host key"
    is_input = name == "-"
    content = (
        sys.stdin.buffer.read(MAX_FILE_BYTES + 1) if is_input else read_file(Path(name), "the file")
    )
    if len(content) > MAX_FILE_BYTES:  # Its start will not do, since its end may revoke a key.
        why = f"it exceeds {format_size(MAX_FILE_BYTES)}"
        raise ArgumentError(what, why=why, remedy="pass the output of `ssh-keygen -F HOST`")
    text = read_text(content, f"read {name}").strip()
    if "PRIVATE KEY" in text:
        raise ArgumentError(
            what, why="it holds a private key", remedy="give the file that ends in .pub"
        )
    if known_hosts.is_known_hosts(text):
        _, host, port = parse_destination(address())
        text = "\n".join(known_hosts.trusted_keys(text, host, port, what))
    if not 0 < len(text) <= known_hosts.MAX_SENT_CHARACTERS:
        why = "it is too long for the keys of one host" if text else "it is empty"
        raise ArgumentError(what, why=why, remedy="give the host's .pub file")
    return text


def confirm_host_key(args: argparse.Namespace, client: NodeClient, address: str, kind: str) -> str:
    """Show the key that the host presents, and return it if the person confirms it."""
    found: responses.SourceHostKey = client.post(
        "source-host-keys", {"address": address}, timeout_seconds=SOURCE_TIMEOUT_SECONDS
    )
    host, fingerprint = cell(found["host"]), cell(found["fingerprint"])
    command = _fingerprint_command(found["host_key"], kind)
    if not can_ask(args):
        raise ArgumentError(
            f"the host key of {host} is not confirmed",
            why=f"the host presents {fingerprint}",
            remedy=f"run `{command}` on {host}, and pass its fingerprint with --host-key",
        )
    print(
        f"{host} presents the host key {fingerprint}",
        f"compare it with the output of `{command}` there",
        sep="\n",
        file=sys.stderr,
    )
    if not confirmed("Is it the same?"):
        raise ArgumentError(
            f"the host key of {host} is not confirmed",
            remedy="if the two differ, check the address: another host may be answering",
        )
    return found["host_key"]


def _fingerprint_command(host_key: str, kind: str) -> str:
    algorithm = re.match(r"(?:ssh-)?(ed25519|ecdsa|rsa)", host_key)
    directory = "/usr/lib/vmware/openssh/bin/" if kind == "esxi" else ""
    name = algorithm[1] if algorithm else "TYPE"
    return f"{directory}ssh-keygen -lf /etc/ssh/ssh_host_{name}_key.pub"


def read_credentials(args: argparse.Namespace, client: NodeClient) -> dict[str, str]:
    """Return the request's ``private_key`` or ``password``, if an option gives one."""
    if args.ssh_key_file is None and args.password_file is None:
        return {}
    require_confidential(client)
    if args.ssh_key_file is not None:
        return {"private_key": read_secret(args.ssh_key_file)}
    return {"password": read_password(args.password_file)}
