"""``novacron certificate``: show, renew, list and revoke node certificates."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.cli.command import DATA_DIRECTORY, Command, Group
from novacron.cli.context_file import LOCAL
from novacron.cli.options import argument, flag, option
from novacron.cli.output.result import print_result
from novacron.cli.output.tables import pairs, table
from novacron.cli.stored import ArgumentError, NoNodeError, StoredNode
from novacron.errors import SecurityError
from novacron.files import documents

if TYPE_CHECKING:
    from cryptography import x509

    from novacron import responses
    from novacron.security.pki.issuer import CertificateGrant
    from novacron.security.pki.own_material import OwnMaterial

_DAY_SECONDS = 86400.0


def show_node_certificate(args: argparse.Namespace) -> int:
    from novacron.security.pki import inspection
    from novacron.security.pki.joined_material import read_joined

    node = StoredNode(args, change=False)
    settings = node.settings.security
    external = settings.certificate is not None
    joined = None if external else read_joined(node.directory)
    path = Path(settings.certificate or node.directory.pki / "node.pem")
    ca_path = Path(settings.ca_certificate or node.directory.pki / "ca.pem")
    chain = inspection.load_certificates(
        read_certificate_file(path), str(path), "security.certificate"
    )
    roots = inspection.load_certificates(
        read_certificate_file(ca_path), str(ca_path), "security.ca_certificate"
    )
    if args.pem:
        print(b"".join(map(inspection.as_pem, chain)).decode(), end="")
        return 0
    now = time.time()
    where = str(path)
    checks: list[Callable[[], None]] = [
        lambda: inspection.check_validity(chain[0], where, "security.certificate", now),
        lambda: inspection.check_validity(roots[0], str(ca_path), "security.ca_certificate", now),
        lambda: inspection.check_extended_key_usage(chain, where, "security.certificate"),
        lambda: inspection.check_name(chain[0], node.node_id(), where, "security.certificate"),
        lambda: inspection.check_chain(chain, roots, where, "security.ca_certificate", now),
    ]
    if not external:
        key = inspection.load_private_key(read_certificate_file(path), where, "")
        checks.append(lambda: inspection.check_key(chain[0], key, where, ""))
    problems = []
    for check in checks:
        try:
            check()
        except SecurityError as exc:
            problems.append(exc.why)
    not_after = chain[0].not_valid_after_utc.timestamp()
    found: dict[str, Any] = {
        "certificate": where,
        "authority": str(ca_path),
        "own_authority": not external and joined is None,
        "node_id": inspection.node_name(chain[0]),
        "names": inspection.host_names(chain[0]),
        "serial": f"{chain[0].serial_number:x}",
        "fingerprint_sha256": _certificate_fingerprint(chain[0]),
        "authority_fingerprint_sha256": _certificate_fingerprint(roots[0]),
        "not_before": documents.format_time(chain[0].not_valid_before_utc.timestamp()),
        "not_after": documents.format_time(not_after),
        "days_left": round((not_after - now) / _DAY_SECONDS, 1),
        "problems": problems,
    }
    print_result(args, found, pairs(found))
    return 1 if problems else 0


def renew_certificate(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    settings = node.settings
    if settings.security.certificate is not None:
        raise ArgumentError(
            "cannot renew the certificate",
            why="the certificate was issued by an external CA",
            remedy="replace the certificate file; a running node loads it within a minute",
            key="security.certificate",
        )
    if (node.directory.pki / "joined.json").exists():
        found: responses.RenewedCertificate = _renew_joined_node_certificate(args, node)
    else:
        source = own_material(node)
        node.audit("certificate.renew", "certificate")
        material = source.material(force=True)
        found = {"serial": material.serial, "not_after": documents.format_time(material.not_after)}
    text = f"New certificate {found['serial']}, valid until {found['not_after']}."
    return print_result(args, found, text)


def _certificate_host_names(node: StoredNode) -> tuple[str, ...]:
    """Return the host names and addresses that the node's TLS certificate should cover."""
    from novacron.security.pki.names import certificate_names

    network = node.settings.network
    return certificate_names(
        network.listen_address, network.advertise_address, node.settings.api.listen_address
    )


def own_material(node: StoredNode) -> OwnMaterial:
    """Return the certificate source of a node that has its own CA."""
    from novacron.security.pki.own_material import OwnMaterial

    security, names = node.settings.security, _certificate_host_names(node)
    return OwnMaterial(node.directory, security, node.node_id(), node.keyring(), names, time.time)


def renew_with_copy(node: StoredNode) -> CertificateGrant:
    """Renew a voter's certificate with its copy of the CA key."""
    from novacron.security.pki.joined_material import JoinedMaterial, read_joined

    joined, security = read_joined(node.directory), node.settings.security
    assert joined is not None
    source = JoinedMaterial(
        node.directory, security, node.node_id(), _certificate_host_names(node), joined
    )
    return source.renew_with(node.issuer())


def _renew_joined_node_certificate(args: argparse.Namespace, node: StoredNode) -> Any:
    from novacron.cli.client import NodeNotRunningError, client_for
    from novacron.security.pki import key_files

    args.address = args.token_file = args.ca_file = None
    args.context = LOCAL
    try:
        client = client_for(args)
    except NodeNotRunningError as exc:
        if key_files.list_ca_key_copies(node.directory):
            node.audit("certificate.renew", "certificate")
            grant = renew_with_copy(node)
            return {"serial": grant.serial, "not_after": documents.format_time(grant.not_after)}
        raise NodeNotRunningError(
            "cannot renew the certificate",
            why="the node is not running, and must request its certificate from a peer",
            remedy="start the node, which also renews a certificate that has expired",
        ) from exc
    return client.post("certificate/renew", None, "renew the certificate")


def list_issued_certificates(args: argparse.Namespace) -> int:
    from novacron.security.pki import key_files, trust_bundle
    from novacron.security.pki.ledger import Ledger

    node = StoredNode(args, change=False)
    now = time.time()
    entries = Ledger(node.directory).read()
    if (node.directory.pki / "joined.json").exists() and not key_files.list_ca_key_copies(
        node.directory
    ):
        print(
            "novacron: this node has no CA key; run this on a voter for the list", file=sys.stderr
        )
    authorities = node.directory.pki / "ca.pem"
    bundle = (
        trust_bundle.read(read_certificate_file(authorities), str(authorities)) if entries else None
    )
    former = bundle.retired_cas() if bundle is not None else ()
    found = [entry.describe(now, former) for entry in entries]
    columns = ("node_id", "serial", "state", "not_after", "names")
    rows = [[entry[column] for column in columns] for entry in found]
    return print_result(
        args, {"certificates": found}, table(columns, rows, optional=("serial", "names"))
    )


def revoke_certificates(args: argparse.Namespace) -> int:
    node = StoredNode(args, change=True)
    issuer = node.issuer()
    node.audit("certificate.revoke", f"certificate:{args.target[:64]}", reason=args.reason)
    serials = issuer.revoke(args.target, args.reason)
    text = f"Revoked {', '.join(serials) if serials else 'nothing: the node has no certificate'}.\n"
    text += "A running node closes their connections within two seconds and notifies its peers."
    return print_result(args, {"revoked": serials}, text)


def _certificate_fingerprint(certificate: x509.Certificate) -> str:
    from cryptography.hazmat.primitives import hashes

    return certificate.fingerprint(hashes.SHA256()).hex(":")


def read_certificate_file(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as exc:
        raise NoNodeError(
            f"cannot read the certificate {path}",
            why=exc.strerror or type(exc).__name__,
            remedy="start the node once, or correct the path",
            key="security.certificate",
        ) from exc


COMMANDS = [
    Group(
        "certificate - Show, renew, list and revoke node certificates",
        "Manage the certificate that this node uses for peer connections and its API. Renewal is\nautomatic; these commands are for inspection and emergencies.",
        {
            "novacron certificate show": "show names, validity and problems",
            "novacron certificate renew": "",
        },
        Command(
            "show - Show and check the node's certificate",
            "Show the certificate, and check its chain, name, key and dates.",
            {
                "novacron certificate show": "",
                "novacron certificate show --pem > node.pem": "export the certificate without its key",
            },
            show_node_certificate,
            flag("--pem", "print the certificate as PEM"),
            exit_codes={"0": "the certificate is valid", "1": "problems were found and listed"},
        ),
        Command(
            "renew - Renew the node's certificate",
            "Issue a new key and certificate from the node's own CA. A running node uses them for new\nconnections within a minute. A non-voter that joined another node's CA must be running,\nbecause a peer issues its certificate.",
            {"novacron certificate renew": "for example after correcting the clock"},
            renew_certificate,
        ),
        Command(
            "list - List the certificates issued to other nodes",
            "List the certificates that this node's CA has issued to joined nodes, with their state: valid,\nexpired, revoked or replaced. Replaced means issued by a CA that `pki rotate finish` retired;\nthat node must join again.",
            {"novacron certificate list --json": ""},
            list_issued_certificates,
        ),
        Command(
            "revoke - Revoke a node's certificates cluster-wide",
            "Revoke all valid certificates of a node, or one certificate by serial. Run this on a voter or the\nfirst node. A running node closes the affected connections immediately and passes the CRL on;\nan offline node receives it when it reconnects. This cannot be undone: a revoked node must\njoin again.",
            {
                "novacron certificate revoke 7d0c0c57 --reason key-compromise": "revoke a stolen node",
                "novacron certificate revoke 4f1e…": "one certificate, by its serial in `list`",
            },
            revoke_certificates,
            argument(
                "NODE|SERIAL",
                "node id, id prefix or host name, or a certificate serial",
                dest="target",
            ),
            option(
                "--reason REASON",
                "revocation reason (RFC 5280): %(choices)s",
                choices=(
                    "unspecified",
                    "key-compromise",
                    "superseded",
                    "cessation-of-operation",
                    "privilege-withdrawn",
                ),
                default="unspecified",
            ),
        ),
        reach=DATA_DIRECTORY,
        files={
            "DATA_DIR/pki/node.pem": "the node's key and certificate",
            "DATA_DIR/pki/ca.pem": "the CA certificate",
            "DATA_DIR/pki/ca.key": "the CA's key, encrypted with the keyring",
        },
    )
]
