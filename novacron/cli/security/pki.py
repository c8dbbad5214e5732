"""``novacron pki``: the cluster's CA. Rotation is in :mod:`novacron.cli.security.rotation`."""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.options import option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import pairs
from novacron.cli.security import rotation
from novacron.cli.security.certificate import read_certificate_file
from novacron.cli.stored import ArgumentError, StoredNode
from novacron.config.options import load_for_command
from novacron.errors import SecurityError
from novacron.files import documents

if TYPE_CHECKING:
    from novacron.config.schema import Settings
    from novacron.data_directory import DataDirectory


def create_ca_if_missing(args: argparse.Namespace) -> int:
    from novacron.cluster.trust.first_node import init_first_node
    from novacron.config import data_directory_for

    settings = load_for_command(args).settings
    directory = data_directory_for(settings)
    name = args.name
    if name is not None and not (0 < len(name) <= 40 and name.isprintable()):
        raise ArgumentError(
            "invalid cluster name",
            why="the name must have 1 to 40 printable characters",
            remedy="choose another name",
        )
    created = init_first_node(directory, settings, name or "")
    description = _describe_ca(directory, settings)
    text = "Created the CA." if created else "The CA already exists."
    return print_result(args, {"made": created, **description}, f"{text}\n{pairs(description)}")


def show_trusted_ca(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=False)
    description = _describe_ca(node.directory, node.settings)
    return print_result(args, description, pairs(description))


def _describe_ca(directory: DataDirectory, settings: Settings) -> dict[str, Any]:
    from novacron.security.pki import inspection, key_files, trust_bundle
    from novacron.security.pki.joined_material import read_joined
    from novacron.security.pki.ledger import Ledger

    external = settings.security.ca_certificate
    joined = None if external else read_joined(directory)
    path = Path(external) if external else directory.pki / "ca.pem"
    data = read_certificate_file(path)
    roots = inspection.load_certificates(data, str(path), "security.ca_certificate")
    bundle = None if external else trust_bundle.read(data, str(path))
    held_here = joined is None or bool(key_files.list_ca_key_copies(directory))
    found: dict[str, Any] = {
        "authority": inspection.key_hash(roots[0].public_key()),
        "name": inspection.authority_name(roots[0]),
        "held": "outside" if external else "by this node" if held_here else "by another node",
        "certificate": str(path),
        "not_after": documents.format_time(roots[0].not_valid_after_utc.timestamp()),
        "revocation_list": _read_crl_version_number(directory, roots),
    }
    if bundle is not None:
        found["roots"] = bundle.number
        found["stage"] = bundle.stage
        found["cluster"] = bundle.cluster
        found["also_trusted"] = [inspection.key_hash(each.public_key()) for each in roots[1:]]
    if joined:
        found["joined"] = documents.format_time(joined.since)
        found["joined_by_way_of"] = joined.source
    elif not external:
        now = time.time()
        live = [entry for entry in Ledger(directory).read() if entry.is_valid(now)]
        found["nodes"] = len({entry.node_id for entry in live})
    return found


def _read_crl_version_number(directory: DataDirectory, roots: Any) -> int:
    from novacron.security.pki.revocations import verify_crl

    try:
        return verify_crl((directory.pki / "crl.pem").read_bytes(), roots).number
    except (OSError, SecurityError):
        return 0


COMMANDS = [
    Group(
        "pki - Create, show and rotate the cluster's CA",
        "Create, show and rotate the cluster's certificate authority (CA). The first node and the voters\nhold its key, and other nodes join with tokens created there. Every node creates its own CA at\nits first boot, so any node can start a cluster.",
        {
            "novacron pki init --name berlin": "before the first boot of the first node",
            "novacron pki show": "show the CA hash that join tokens end with",
            "novacron pki rotate begin": "replace the CA key without a restart",
        },
        Command(
            "init - Create the CA if it does not exist",
            "Create the CA and its keys on a node that has not booted yet. An existing CA is kept, so the\ncommand is safe to repeat.",
            {"novacron pki init --name berlin": "put a readable name in the CA certificate"},
            create_ca_if_missing,
            option("--name NAME", "the cluster's name, 1 to 40 characters"),
        ),
        Command(
            "show - Show the CA that this node trusts",
            "Show the CA that this node trusts, whether its own or another node's.",
            {"novacron pki show --json": ""},
            show_trusted_ca,
        ),
        *rotation.COMMANDS,
        reach=DATA_DIRECTORY,
        files={
            "DATA_DIR/pki/ca.key": "the CA's key, encrypted with the keyring; back it up together with secrets/",
            "DATA_DIR/pki/ca.pem": "the CA certificate",
            "DATA_DIR/pki/issued.json": "certificates issued to other nodes",
            "DATA_DIR/pki/crl.pem": "the certificate revocation list",
        },
    )
]
