"""``novacron token``: make, list, rotate and revoke API tokens."""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import quote

from novacron.address import host_of, is_loopback
from novacron.cli.client import (
    NodeUnreachableError,
    add_address_options,
    client_for,
    running_address,
)
from novacron.cli.manual import Formatter, manual
from novacron.cli.output.tables import table
from novacron.cli.stored import (
    ArgumentError,
    StoredNode,
    Subparsers,
    add_action,
    duration,
    new_file,
    report,
)
from novacron.errors import ApiError

_PUBLISH_SECONDS = 5.0
_ROOM = 512
"""Bytes. The longest token, a node's, has 136."""


def register(subparsers: Subparsers) -> None:
    """Add ``token`` and its actions."""
    parser = subparsers.add_parser(
        "token",
        help="make, list, rotate and revoke API tokens",
        description="Make, list, rotate and revoke the tokens that let programs and people use the API.\n"
        "Works on the data directory, with or without a running node; a running one takes\n"
        "over the change with the next request. With --cluster a running node is asked, and\n"
        "the tokens are those that every node of its cluster takes.",
        formatter_class=Formatter,
        epilog=manual(
            examples=[
                (
                    "novacron token create prometheus --role viewer --ttl 90d",
                    "may look, for 90 days; printed once, never again",
                ),
                ("novacron token list", "all of them, without the secrets"),
                (
                    "novacron token rotate 5f0c2b9d41e7a836 --grace 1h",
                    "a new secret; the old one is accepted for an hour more",
                ),
                ("novacron token revoke 5f0c2b9d41e7a836", "from the next request on"),
                ("novacron token create ci --role operator --cluster", "every node takes it"),
            ],
            files={
                "DATA_DIR/secrets/tokens.json": "hashes of the tokens",
                "DATA_DIR/secrets/join-tokens.json": "hashes of the tokens for nodes",
                "DATA_DIR/secrets/admin.token": "the administrator's token of the first boot",
            },
        ),
    )
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    create = add_action(
        actions,
        "create",
        "make a token",
        "Make a token and print it. The node keeps only a hash: nothing prints it again.",
        [
            (
                "novacron token create backup --role operator --ttl 12h --output backup.token",
                "into a file that only you can read",
            ),
            (
                "novacron token create --role node --ttl 10m",
                "for `novacron join` on another machine",
            ),
            (
                "novacron token create acme --role operator --resource tenant:acme "
                "--resource directory:/srv/acme",
                "may move files of one tenant, below one directory",
            ),
        ],
    )
    create.add_argument(
        "name",
        metavar="NAME",
        nargs="?",
        help="who will use it, 1 to 64 characters; may be left out for a node",
    )
    create.add_argument(
        "--role",
        choices=("viewer", "operator", "admin", "node"),
        required=True,
        help="what it may do: look, change, or also manage tokens and keys; node: let another "
        "machine join this node's authority, once",
    )
    create.add_argument(
        "--ttl",
        type=duration,
        metavar="TIME",
        help="how long it is valid: 90s, 30m, 12h, 30d (default: until it is revoked; for a node "
        "10m)",
    )
    create.add_argument(
        "--node-id",
        metavar="UUID",
        help="with --role node: the only node that it lets in, also where that id is in use",
    )
    create.add_argument(
        "--resource",
        action="append",
        metavar="KIND:NAME",
        help="narrow it to tenant:NAME or directory:/PATH, with * at the end for all that begin so; "
        "may be given several times (default: everything the role gives)",
    )
    create.set_defaults(run=create_token)

    listing = add_action(
        actions,
        "list",
        "list the tokens",
        "List every token, and those that expired or were revoked in the last 30 days.",
        [("novacron token list --json", "for scripts")],
    )
    listing.set_defaults(run=list_tokens)

    rotate = add_action(
        actions,
        "rotate",
        "give a token a new secret",
        "Give a token a new secret and print it. For the time of grace the old one is accepted as\n"
        "well: put the new one wherever the old one is, and nobody is refused. Id, name, role and\n"
        "resources stay. In secrets/admin.token it is replaced by this command.",
        [
            ("novacron token rotate 5f0c2b9d41e7a836 --grace 1d --ttl 90d", "also renews it"),
            ("novacron token rotate 5f0c2b9d41e7a836 --grace 0", "the old one has leaked"),
        ],
    )
    rotate.add_argument("id", metavar="ID", help="the id, not the token")
    rotate.add_argument(
        "--grace",
        type=_grace,
        default=3600.0,
        metavar="TIME",
        help="how long the old secret is still accepted: 0, 90s, 30m, 12h, up to 30d (default: 1h)",
    )
    rotate.add_argument(
        "--ttl",
        type=duration,
        metavar="TIME",
        help="how long the token is valid from now on (default: as long as before)",
    )
    rotate.set_defaults(run=rotate_token)

    revoke = add_action(
        actions,
        "revoke",
        "make a token invalid",
        "Make a token invalid, from the next request on. Twice is harmless.",
        [("novacron token revoke 5f0c2b9d41e7a836", "by the id that `list` shows")],
    )
    revoke.add_argument("id", metavar="ID", help="the id, not the token")
    revoke.set_defaults(run=revoke_token)

    for action in (create, rotate):
        action.add_argument(
            "--output",
            metavar="FILE",
            help="write it to a new file with mode 0600, do not print it",
        )
    for action in (create, listing, rotate, revoke):
        action.add_argument(
            "--cluster",
            action="store_true",
            help="tokens that every node of the cluster takes; without PostgreSQL, change them on a voter",
        )
        add_address_options(action)


def create_token(args: argparse.Namespace) -> int:
    from novacron.security.access.resources import EVERYTHING, check_patterns

    _check_arguments(args)
    resources = list(check_patterns(args.resource or EVERYTHING))
    about = {"name": args.name, "role": args.role, "resources": resources}
    # A token that cannot be recorded, or written down for its holder, is not left valid.
    with contextlib.ExitStack() as undo, contextlib.ExitStack() as output:
        write = output.enter_context(_output(args.output))
        if args.cluster:
            client, wanted = client_for(args), {**about, "ttl": args.ttl, "scope": "cluster"}
            created = client.post("tokens", wanted, "make the token")
            id, secret = created["id"], created["secret"]
            undo.callback(client.delete, _route(id), "revoke the token that could not be written")
        elif args.role == "node":
            node = StoredNode(args, change=True)
            issuer = node.issuer()
            authority = issuer.authority.hashes()[0]
            about = {"role": "node", "authority": authority, "warnings": _join_warnings(node)}
            id, secret = issuer.tokens.create_blocking(args.name or "", args.ttl, args.node_id)
            undo.callback(issuer.tokens.revoke_blocking, id)
            secret += f"_{authority}"
            node.record("token.create", f"token:{id}", name=args.name or "", role="node")
            if not _wait_for_voters(node, id):
                about["warnings"].append(
                    "the other voters do not know it yet: join by way of this node"
                )
        else:
            node = StoredNode(args, change=True)
            tokens = node.tokens()
            id, secret = tokens.create_blocking(args.name, args.role, args.ttl, resources)
            undo.callback(tokens.revoke_blocking, id)
            node.record("token.create", f"token:{id}", **about)
        write(secret)
        output.close()
        undo.pop_all()
    for warning in () if args.json else about.get("warnings", ()):
        print(f"novacron: {warning}", file=sys.stderr)
    return _hand_over(args, {"id": id, **about}, secret, f"Token {id}")


def list_tokens(args: argparse.Namespace) -> int:
    columns = ["id", "name", "role", "resources", "state", "created", "expires"]
    if args.cluster:
        answer = client_for(args).get("tokens")
        if "cluster_unavailable" in answer:
            raise NodeUnreachableError(
                "cannot list the cluster's tokens",
                why=str(answer["cluster_unavailable"]),
                remedy="try again later; without --cluster the node's own are listed",
            )
        found = [entry for entry in answer["tokens"] if entry["scope"] == "cluster"]
        columns.append("created_by")
    else:
        node = StoredNode(args, change=False)
        found = node.tokens().list() + node.join_tokens().list()
    rows = [[entry[column] for column in columns] for entry in found]
    return report(args, {"tokens": found}, table(columns, rows, least=("created", "resources")))


def rotate_token(args: argparse.Namespace) -> int:
    with _output(args.output) as write:
        if args.cluster:
            route, wanted = _route(args.id) + "/rotate", {"grace": args.grace, "ttl": args.ttl}
            secret = client_for(args).post(route, wanted, "rotate the token")["secret"]
        else:
            node = StoredNode(args, change=True)
            node.record("token.rotate", f"token:{args.id[:32]}", grace=args.grace)
            secret = node.tokens().rotate_blocking(args.id, args.grace, args.ttl).secret
        write(secret)
    about = {"id": args.id, "grace": args.grace}
    return _hand_over(args, about, secret, f"The new secret of token {args.id}")


def revoke_token(args: argparse.Namespace) -> int:
    if args.cluster:
        client_for(args).delete(_route(args.id), "revoke the token")
    else:
        node = StoredNode(args, change=True)
        node.record("token.revoke", f"token:{args.id[:32]}")
        joins = node.join_tokens()
        join_token = joins.find(args.id)
        (joins if join_token else node.tokens()).revoke_blocking(args.id)
        if join_token and join_token.published and not _wait_for_voters(node, args.id):
            print(
                "novacron: the other voters do not know yet: revoke it there too", file=sys.stderr
            )
    return report(args, {"revoked": args.id}, f"Token {args.id} is not valid any more.")


def _check_arguments(args: argparse.Namespace) -> None:
    if args.node_id is not None and args.role != "node":
        raise ArgumentError(
            "cannot use --node-id", why="only --role node has use for it", remedy="leave it out"
        )
    if args.role == "node" and (args.cluster or args.resource):
        raise ArgumentError(
            "cannot use --cluster or --resource",
            why="a join token is of the node that holds the authority, and for one node",
            remedy="leave them out",
        )
    if args.name is None and args.role != "node":
        raise ArgumentError(
            "cannot make the token",
            why="it has no name",
            remedy=f"say who will use it: novacron token create NAME --role {args.role}",
        )


def _join_warnings(node: StoredNode) -> list[str]:
    """Reasons why other nodes cannot join this one yet."""
    api = node.settings.api
    try:
        # A running node may have other settings than this command was given.
        loopback = is_loopback(host_of(running_address(node.directory)))
    except ApiError:
        loopback = is_loopback(api.listen_address)
    if api.tls == "off" or (api.tls == "auto" and loopback):
        return [
            "nobody can join yet: the REST interface has no TLS"
            + (" and listens on loopback alone" if loopback else "")
            + "; set api.listen_address to an address that others reach, or api.tls to on"
        ]
    return []


def _wait_for_voters(node: StoredNode, id: str) -> bool:
    """Whether the running node has published the join token as it is now, or has nobody to tell."""
    from novacron.security.pki.ledger import Ledger, key_holders

    if not key_holders(Ledger(node.directory).read(), time.time()) - {node.node_id()}:
        return True
    try:
        running_address(node.directory)
    except ApiError:
        return False
    tokens, deadline = node.join_tokens(), time.monotonic() + _PUBLISH_SECONDS
    while (token := tokens.find(id)) is not None and token.published != token.progress:
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def _grace(text: str) -> float:
    return 0.0 if text in ("0", "0s") else duration(text)


def _route(id: str) -> str:
    return f"tokens/{quote(id, safe='')}"


@contextlib.contextmanager
def _output(path: str | None) -> Iterator[Callable[[str], object]]:
    """Yield a function that writes a secret to the new file *path*, if there is one. Its room is
    reserved first: a secret that may be the only valid one must not meet a full disk."""
    if not path:
        yield lambda secret: None
        return
    with new_file(path) as file:
        try:
            os.posix_fallocate(file.fileno(), 0, _ROOM)
        except OSError as exc:
            raise ArgumentError(
                f"cannot write to {path}",
                why=exc.strerror or type(exc).__name__,
                remedy="free space there, or name a file on another file system; nothing was changed",
            ) from exc
        yield lambda secret: file.truncate(file.write(f"{secret}\n".encode()))


def _hand_over(args: argparse.Namespace, about: dict[str, Any], secret: str, name: str) -> int:
    if args.output:
        return report(args, about, f"{name} is in {args.output}.")
    return report(args, {**about, "token": secret}, secret)
