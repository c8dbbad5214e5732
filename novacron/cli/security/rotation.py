"""``novacron pki rotate``: replace the CA key while the cluster is running."""

from __future__ import annotations

import argparse
import sys
import time
from typing import TYPE_CHECKING, Any

from novacron.cli.manual import manual
from novacron.cli.output.tables import as_json, pairs, table
from novacron.cli.security.certificate import own_material, renew_with_copy
from novacron.cli.stored import StoredNode, Subparsers, add_action, parse_duration, report

if TYPE_CHECKING:
    from novacron.security.pki.rotation import CaRotation, RotationProgress

POLL_INTERVAL_SECONDS = 0.5  # For `status --wait`; nodes report within about two seconds.


def register(actions: Subparsers) -> None:
    """Add the ``novacron pki rotate`` subcommands to the parser."""
    parser = actions.add_parser(
        "rotate",
        help="Replace the CA key without downtime",
        description="Replace the cluster's CA key while the nodes are running. Run this on one node that holds the\nkey. No node restarts, and no member is ever rejected: first all nodes trust both CAs, then the\nnew CA reissues every certificate, then the old CA is retired. Each step is one command; if\ninterrupted, run it again. A node may be down for every step but the last.",
        epilog=manual(
            examples=[
                ("novacron pki rotate begin", "trust both CAs"),
                ("novacron pki rotate status --wait 5m", "wait until every node trusts both"),
                ("novacron pki rotate issue", "issue from the new CA; all nodes renew"),
                ("novacron pki rotate status --wait 5m", "wait until every node has renewed"),
                ("novacron pki rotate finish", "retire the old CA and destroy its key"),
            ],
            files={
                "DATA_DIR/pki/ca.pem": "the trusted CAs, issuing CA first, and the signed trust bundle",
                "DATA_DIR/pki/ca.key": "the old CA's key until the rotation finishes, then the new CA's",
                "DATA_DIR/pki/ca-….key": "the new CA's key during the rotation; back it up too",
                "DATA_DIR/pki/rotation.json": "the progress that the nodes have reported",
            },
        ),
    )
    steps = parser.add_subparsers(dest="step", metavar="STEP", required=True)

    begin = add_action(
        steps,
        "begin",
        "Create the new CA and trust both",
        "Create the new CA's key and certificate, and a trust bundle that lists and is signed by both\nCAs. The bundle reaches all nodes within seconds. Nothing else changes yet, and\n`novacron pki rotate abort` rolls this step back.",
        [("novacron pki rotate begin --json", "")],
    )
    begin.set_defaults(run=begin_ca_rotation)

    status = add_action(
        steps,
        "status",
        "Show the rotation's progress on each node",
        "Show the last and next step, and the nodes that are not ready for it. This covers all nodes\nwith a valid certificate (see `novacron certificate list`).",
        [
            ("novacron pki rotate status", "list the nodes that are not ready"),
            ("novacron pki rotate status --wait 10m", "wait until all nodes are ready"),
        ],
        {
            "0": "every node is ready for the next step, or no rotation is in progress",
            "1": "a node is not ready, or the command failed; see standard error",
        },
    )
    status.add_argument(
        "--wait",
        metavar="TIME",
        type=parse_duration,
        help="wait up to TIME for all nodes to be ready, e.g. 90s or 10m",
    )
    status.set_defaults(run=show_ca_rotation_status)

    issue = add_action(
        steps,
        "issue",
        "Start issuing from the new CA",
        "Use the new CA for all certificates, join tokens and CRLs. Nodes renew their certificates\nimmediately and reconnect. A node that does not know the new CA yet still works, because\ncertificates come with a cross-signature from the old CA. Earlier join tokens stay valid until\nthe rotation finishes. This step can be undone only by another rotation.",
        [("novacron pki rotate issue --json", "")],
    )
    issue.set_defaults(run=switch_issuing_to_new_ca)

    finish = add_action(
        steps,
        "finish",
        "Retire the old CA and destroy its key",
        "Trust only the new CA, and destroy the old CA's key. Fails, naming the nodes, while a node still\nuses a certificate from the old CA or has not reported which CAs it trusts. Connections that use\nold certificates are closed, and join tokens created before `issue` are revoked.",
        [
            ("novacron pki rotate finish", "once `status` says that every node is ready"),
            (
                "novacron pki rotate finish --force",
                "drop nodes that are not ready; they must join again",
            ),
        ],
    )
    finish.add_argument(
        "--force",
        action="store_true",
        help="finish even if some nodes are not ready; they must join again",
    )
    finish.set_defaults(run=finish_ca_rotation)

    abort = add_action(
        steps,
        "abort",
        "Abort the rotation before `issue`",
        "Trust only the old CA again, and delete the new key. Possible only before `issue`.",
        [("novacron pki rotate abort", "undo `begin`")],
    )
    abort.set_defaults(run=abort_ca_rotation)


def _load_ca_rotation(args: argparse.Namespace, *, change: bool) -> tuple[StoredNode, CaRotation]:
    from novacron.security.pki.rotation import CaRotation

    node = StoredNode(args, change=change)
    return node, CaRotation(node.issuer())


def _audit_ca_rotation_step(
    node: StoredNode, step: str, rotation: CaRotation, **details: object
) -> None:
    before = rotation.progress()
    target = f"authority:{(before.new or before.old)[:16]}"
    node.audit(f"authority.{step}", target, stage=before.stage, **details)


def begin_ca_rotation(args: argparse.Namespace) -> int:
    node, rotation = _load_ca_rotation(args, change=True)
    _audit_ca_rotation_step(node, "begin", rotation)
    progress = rotation.begin()
    return _print_ca_rotation_step(
        args,
        progress,
        f"Created the CA {progress.new}. Trust bundle {progress.number} lists both CAs and reaches the nodes within seconds.",
    )


def show_ca_rotation_status(args: argparse.Namespace) -> int:
    _, rotation = _load_ca_rotation(args, change=False)
    progress = rotation.progress()
    deadline = time.monotonic() + (args.wait or 0.0)
    last_reported = -1
    while progress.lagging_nodes and time.monotonic() < deadline:
        left = len(progress.lagging_nodes)
        if left != last_reported and not args.json:
            print(
                f"waiting for {left} of {len(progress.nodes)} nodes: "
                + ", ".join(node.node_id[:8] for node in progress.lagging_nodes[:8])
                + (" …" if left > 8 else ""),
                file=sys.stderr,
            )
            last_reported = left
        time.sleep(POLL_INTERVAL_SECONDS)
        progress = rotation.progress()
    _print_ca_rotation_progress(args, progress)
    return 1 if progress.lagging_nodes else 0


def switch_issuing_to_new_ca(args: argparse.Namespace) -> int:
    node, rotation = _load_ca_rotation(args, change=True)
    _audit_ca_rotation_step(node, "issue", rotation)
    progress = rotation.issue()
    behind = len(progress.lagging_nodes)
    return _print_ca_rotation_step(
        args,
        progress,
        f"The CA {progress.new} now issues certificates. {behind} of {len(progress.nodes)} nodes need a new certificate and will renew immediately.",
    )


def _renew_own_certificate(node: StoredNode) -> None:
    """Renew this node's certificate, unless the new CA has already issued it."""
    issuer = node.issuer()
    if not issuer.has_joined:
        own_material(node).material()
    elif issuer.own_entry().authority != issuer.authority.hashes()[0]:
        renew_with_copy(node)


def finish_ca_rotation(args: argparse.Namespace) -> int:
    node, rotation = _load_ca_rotation(args, change=True)
    behind = [each.node_id for each in rotation.progress().lagging_nodes]
    _audit_ca_rotation_step(node, "finish", rotation, forced=args.force, behind=behind)
    progress, voided = rotation.finish(lambda: _renew_own_certificate(node), force=args.force)
    if args.json:
        left = behind if args.force else []
        print(as_json({**progress.describe(), "revoked_tokens": voided, "left_behind": left}))
        return 0
    print(f"Only the CA {progress.old} is trusted now. The old CA's key was destroyed.")
    if voided:
        print(f"Revoked {voided} join tokens of the old CA.")
    if behind:
        print(f"These nodes must join again: {', '.join(behind)}.")
    print(
        "Running nodes learn of this within seconds. Back up secrets/ and pki/. Older backups contain the old key: destroy those that you do not need to decrypt old data."
    )
    return 0


def abort_ca_rotation(args: argparse.Namespace) -> int:
    node, rotation = _load_ca_rotation(args, change=True)
    _audit_ca_rotation_step(node, "abort", rotation)
    progress = rotation.abort()
    return _print_ca_rotation_step(
        args, progress, f"Only the CA {progress.old} is trusted; the new key was deleted."
    )


def _print_ca_rotation_step(
    args: argparse.Namespace, progress: RotationProgress, sentence: str
) -> int:
    if progress.stage != "none":
        sentence += f"\nNext: novacron pki rotate status --wait 5m, then {progress.next}"
    return report(args, progress.describe(), sentence)


def _print_ca_rotation_progress(args: argparse.Namespace, progress: RotationProgress) -> None:
    described = progress.describe()
    if args.json:
        print(as_json(described))
        return
    nodes: list[dict[str, Any]] = described.pop("nodes")
    if progress.stage == "none":
        # Otherwise the output would suggest that a rotation is under way.
        described = {
            "stage": "none: no rotation in progress",
            "roots": progress.number,
            "cluster": progress.cluster,
            "authority": progress.old,
        }
    print(pairs({name.replace("_", " "): value for name, value in described.items()}))
    if nodes:
        columns = ("node_id", "roots", "certificate", "valid_until", "lacks")
        print()
        print(table(columns, [[node[column] for column in columns] for node in nodes]))
