"""Reads the local node's address, token and CA, with the privileges of the node's user."""

from __future__ import annotations

import argparse
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from novacron.cli.admin.dispatch import needs_service
from novacron.cli.client_errors import NodeDeniedError, NodeNotRunningError
from novacron.cli.context_file import read_token
from novacron.cli.endpoint import running_address
from novacron.config.options import find_data_directory, node_settings, overrides_from
from novacron.errors import NovaCronError
from novacron.record import Record
from novacron.system import installation, rights

_CERTIFICATE = re.compile(
    r"-----BEGIN CERTIFICATE-----[\w\s+/=]+-----END CERTIFICATE-----", re.ASCII
)


class Access(Record):
    """The address and credentials for calling the local node."""

    address: str  # Empty if the command gives its own address.
    tls: str  # The value of api.tls.
    token: str | None
    ca_file: str
    ca_pem: str  # Empty if ca_file cannot be read.


def local_access(args: argparse.Namespace) -> Access:
    """Return the local node's address and credentials, through the admin service if needed.

    Raises NotAdministratorError, and NodeNotRunningError unless *args* give an address.
    """
    if installation.is_installed() and needs_service(find_data_directory(args, os.environ)):
        from novacron.cli.admin import channel

        # A caller with their own address and token needs no admin service.
        if channel.is_caller_in_admin_group() or not (args.address and args.token_file):
            return _credentials_from_admin_service(args)
    return _read_node_credentials(args)


def describe_access(args: argparse.Namespace) -> dict[str, Any]:
    """Return the admin service's response to a request for the node's credentials."""
    try:
        return {"access": _read_node_credentials(args)._asdict()}
    except NovaCronError as error:
        fields = {name: getattr(error, name) for name in ("what", "why", "remedy", "key")}
        return {"error": fields, "not_running": isinstance(error, NodeNotRunningError)}


def _credentials_from_admin_service(args: argparse.Namespace) -> Access:
    """Ask the local admin service for the address and credentials of the node's API."""
    from novacron.cli.admin import channel

    options = {
        "config": args.config,
        "settings": [tuple(each) for each in overrides_from(args)],
        "address": args.address,
        "token_file": args.token_file,
    }
    response = channel.send_request({"options": options})
    if "error" in response:
        kind = NodeNotRunningError if response["not_running"] else NodeDeniedError
        raise kind(**response["error"])
    return Access._read(response["access"])


def _read_node_credentials(args: argparse.Namespace) -> Access:
    """Read the local node's API address, admin token and CA certificate from its files."""
    with rights.as_node():
        data, tls, ca_certificate = node_settings(args)
        address = "" if args.address else running_address(data)
        token = (
            None if args.token_file else read_token(data.secrets / "admin.token", required=False)
        )
        ca_file = Path(ca_certificate or data.pki / "ca.pem")
        ca_pem = ""
        with suppress(OSError):
            # The file also lists the cluster's former CAs, in a block that is not a certificate.
            ca_pem = "\n".join(_CERTIFICATE.findall(ca_file.read_text("ascii", "replace")))
    return Access(address, tls, token, str(ca_file), ca_pem)
