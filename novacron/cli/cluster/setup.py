"""``novacron cluster init``, ``add`` and ``join``: form a cluster without editing a file."""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.cli.client import client_for
from novacron.cli.cluster.join import format_config_options, join_warnings, read_token
from novacron.cli.command import CONNECTED_NODE, DATA_DIRECTORY, Command
from novacron.cli.context_file import LOCAL
from novacron.cli.options import argument, flag, option
from novacron.cli.output.failure import print_error
from novacron.cli.output.result import print_note, print_result, print_warning
from novacron.cli.output.tables import cell
from novacron.cli.stored import ArgumentError, parse_duration
from novacron.config import cluster_settings, data_directory_for
from novacron.config.loaded import LoadedConfiguration
from novacron.config.options import load_from, running_configuration
from novacron.config.schema import as_plain
from novacron.durable import make_directory, remove_durably
from novacron.errors import ConfigError, NovaCronError
from novacron.parsing.address import host_of, is_loopback, split_address
from novacron.system import installation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.trust.addressed_token import AddressedToken
    from novacron.cluster.trust.join import Outcome

FIRST_PEER_TIMEOUT_SECONDS: Final = 20.0
_ADVERTISED: Final = "network.advertise_address"
_EXIT_CODES: Final = {"1": "failed; the error message says whether anything was changed"}


class LocalNode:
    """The node on this host and its cluster settings file."""

    def __init__(self, args: argparse.Namespace) -> None:
        from novacron.cli import systemd_service

        self._args = args
        self.configured = load_from(args, with_cluster_settings=False)
        self.directory = data_directory_for(self.configured.settings)
        self.running = running_configuration(self.directory)
        self.is_service = systemd_service.can_control(self.directory.root)

    def advertised_host(self) -> str:
        """Return the host from ``--address``, the configuration or an earlier run, else ""."""
        from novacron.cluster.trust.host_settings import parse_local_address

        if self._args.address is not None:
            return parse_local_address(self._args.address)
        if advertised := self.configured.settings.network.advertise_address:
            return host_of(advertised)
        # The file may be corrupt or predate an address change; it is then rewritten.
        with contextlib.suppress(ConfigError):
            return parse_local_address(host_of(load_from(self._args).value(_ADVERTISED) or ""))
        return ""

    def choose_settings(self, host: str, token: AddressedToken | None = None) -> dict[str, Any]:
        """Return the name, addresses and seeds that this node needs to be a cluster member."""
        from novacron.cluster.trust import host_settings

        port = self.configured.settings.network.port
        if self.running and not host_settings.is_explicitly_configured(
            self.configured, "network.port"
        ):
            port = self.running["network"]["port"]  # The service may have been given an option.
        name, seeds = (token.node_name, token.seeds) if token else ("", ())
        return host_settings.choose_settings(self.configured, host, port, name=name, seeds=seeds)

    @contextlib.contextmanager
    def apply_settings(self, values: Mapping[str, Any]) -> Iterator[LoadedConfiguration]:
        """Store *values* and yield the merged configuration; roll the file back on failure."""
        from novacron.security.storage import disk_errors, read_file, write_file

        path = self.directory.cluster_settings
        before = read_file(path)
        with disk_errors("write", path):
            make_directory(path.parent)
        # `novacron node address` has set it, and the peers may depend on it.
        second = cluster_settings.decode(before).get(cluster_settings.SECOND_ADDRESS)
        if second and second != host_of(values[_ADVERTISED]):
            values = {**values, cluster_settings.SECOND_ADDRESS: second}
        write_file(path, cluster_settings.encode(values), 0o644)
        try:
            yield load_from(self._args)
        except BaseException:
            if before is None:
                remove_durably(path)
            else:
                write_file(path, before, 0o644)
            raise

    def pending_keys(self, loaded: LoadedConfiguration) -> list[str]:
        """Return the cluster settings that are not in effect; all if the node is stopped."""
        running = running_configuration(self.directory) or {}
        return [
            key
            for key in sorted(cluster_settings.KEYS - {cluster_settings.SECOND_ADDRESS})
            for section, _, name in [key.partition(".")]
            if running.get(section, {}).get(name, ...) != as_plain(loaded.value(key))
        ]

    def notes(self, values: Mapping[str, Any], loaded: LoadedConfiguration) -> list[str]:
        """Return the warnings and next steps to show after *values* are stored."""
        notes = [
            f"{loaded.source(key)} sets {key}, which overrides the cluster's {value}."
            for key, value in values.items()
            if as_plain(loaded.value(key)) != value
        ]
        if is_loopback(host_of(values[_ADVERTISED])):
            notes.append(
                "The advertised address is loopback: nodes on other hosts cannot reach this node."
            )
        root, pending = self.directory.root, self.pending_keys(loaded)
        if pending and self.is_service:
            notes.append(
                f"The service runs with different values of {', '.join(pending)}: remove them from /etc/novacron/environment and the unit's drop-ins, and restart the service."
            )
        elif pending and installation.is_service_directory(root):
            notes.append("Next: sudo systemctl restart novacron")
        elif pending:
            options = format_config_options(self._args)
            stop = f"novacron stop{options}; " if self.running else ""
            notes.append(f"Next: {stop}novacron boot{options}")
        return notes


def create_cluster(args: argparse.Namespace) -> int:
    from novacron.cli.systemd_service import systemctl
    from novacron.cluster.errors import NodeInitializedError
    from novacron.security.pki.joined_material import read_joined

    node = LocalNode(args)
    if node.configured.settings.security.certificate or read_joined(node.directory):
        raise NodeInitializedError(
            "cannot create a cluster on this node",
            why="the node has already joined a cluster, or its certificate comes from an external CA",
            remedy="run `novacron nodes` to list members, or `novacron cluster add NAME` to add a host",
        )
    host = node.advertised_host()
    if not host:
        raise ArgumentError(
            "cannot determine the address to advertise to other hosts",
            remedy="add --address with one of the addresses that `ip address` lists",
        )
    values = node.choose_settings(host)
    with _interruptible(), contextlib.ExitStack() as undo:
        with node.apply_settings(values) as loaded:
            if node.is_service and node.pending_keys(loaded):
                undo.callback(_recover_service, node)
                systemctl("restart")
        undo.pop_all()
    notes = node.notes(values, loaded)
    lines = [
        f"Created a cluster with this node at {values[_ADVERTISED]}.",
        *notes,
        "For each additional host, run: novacron cluster add NAME",
    ]
    return print_result(args, {"settings": values, "notes": notes}, "\n".join(lines))


def create_join_token(args: argparse.Namespace) -> int:
    request = {"node_name": args.name.strip(), "with_addresses": True}
    request |= {"ttl": args.ttl} if args.ttl else {}
    response: responses.CreatedJoinToken = client_for(args).post("join-tokens", request)
    print_result(args, response, response["token"])
    if sys.stdout.isatty():
        print_warning(
            args,
            f"\nOn {cell(response['node_name'])}, before {cell(response['expires'])}, run this and paste "
            "the token:\n  sudo novacron cluster join --token-file -",
        )
    return 0


def join_cluster(args: argparse.Namespace) -> int:
    from novacron.cli.systemd_service import systemctl
    from novacron.cluster.trust import addressed_token, host_settings
    from novacron.cluster.trust.join import previous_join
    from novacron.security.keys.references import register as hide

    token = read_token(args.token_file, addressed_token.parse)
    hide(token.token.secret)
    node = LocalNode(args)
    values = node.choose_settings(
        node.advertised_host() or host_settings.source_address_for(token.seeds), token
    )
    outcome = previous_join(node.directory, token.token, time.time()) if node.running else None
    if outcome is None and node.running and not node.is_service:
        service = installation.is_service_directory(node.directory.root)
        raise ArgumentError(
            "cannot join while this node is running",
            why="this command can only restart a systemd service, and only with sudo",
            remedy="run this command with sudo"
            if service
            else f"run `novacron stop{format_config_options(args)}`, then retry",
        )
    with _interruptible(), contextlib.ExitStack() as undo:
        with node.apply_settings(values) as loaded:
            if outcome is None:
                if node.is_service:
                    undo.callback(_recover_service, node)
                    systemctl("stop")
                host_settings.check_ports_free(loaded)
                outcome = _join_cluster_via_voters(node, loaded, token, force=args.force)
        undo.pop_all()
    try:
        if node.is_service and node.pending_keys(loaded):
            systemctl("restart")
    finally:
        # Even if the service fails to start: the join has succeeded.
        name = token.node_name or "This node"
        print_note(args, f"{name} joined the cluster at {values[_ADVERTISED]}.")
        sys.stdout.flush()
    notes = [*join_warnings(outcome), *node.notes(values, loaded)]
    if not node.pending_keys(loaded) and not _wait_for_connected_peer(args):
        notes.append(
            f"No peer is connected yet: check that {', '.join(token.seeds)} is reachable from this host. See `novacron peers` for details."
        )
    return print_result(
        args, {"node_id": outcome.node_id, "settings": values, "notes": notes}, notes
    )


def _join_cluster_via_voters(
    node: LocalNode, loaded: LoadedConfiguration, token: AddressedToken, *, force: bool
) -> Outcome:
    from novacron.cluster.trust.join import join_any

    addresses = [split_address(address) for address in token.api_addresses]
    return join_any(node.directory, loaded.settings, addresses, token.token, force=force)


def _wait_for_connected_peer(args: argparse.Namespace) -> bool:
    local = {"context": LOCAL, "address": None, "token_file": None, "ca_file": None}
    deadline = time.monotonic() + FIRST_PEER_TIMEOUT_SECONDS
    # If the node cannot be queried, e.g. without an admin token, do not warn.
    with contextlib.suppress(NovaCronError):
        client = client_for(argparse.Namespace(**vars(args) | local))
        while not _has_connected_peer(client.get("nodes")):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.25)
    return True


def _has_connected_peer(members: responses.NodeList) -> bool:
    return any(node["state"] == "connected" for node in members["nodes"])


def _recover_service(node: LocalNode) -> None:
    """Return the service to its previous state after a failed ``init`` or ``join``."""
    from novacron.cli.systemd_service import ServiceError, systemctl

    try:
        systemctl("restart" if node.running else "stop")
    except ServiceError as error:
        print_error(error)


@contextlib.contextmanager
def _interruptible() -> Iterator[None]:
    """Treat a lost terminal like Ctrl-C, so that it does not leave the service stopped."""
    numbers = (signal.SIGHUP, signal.SIGTERM)
    before = [signal.signal(number, signal.default_int_handler) for number in numbers]
    try:
        yield
    finally:
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)


COMMANDS = [
    Command(
        "init - Create a cluster with this node as first member",
        "Start a cluster: make this node listen for peers and remote clients, and restart its service. The settings are\nwritten to cluster-settings.json in the data directory; your configuration overrides them.\nVMs keep running, and the command is safe to repeat.",
        {"novacron cluster init --address 192.0.2.10": "on the first host"},
        create_cluster,
        option("--address IP", "address to advertise to other hosts"),
        reach=DATA_DIRECTORY,
        exit_codes=_EXIT_CODES,
    ),
    Command(
        "add - Create a join token for a new node",
        "Print a single-use token for `novacron cluster join` on a new host. It contains the node's name,\nthe voters' addresses and the CA's hash. Run this on any voter.",
        {
            "novacron cluster add node-b": "paste the token on node-b",
            "novacron cluster add node-b | ssh node-b sudo novacron cluster join --token-file -": "in one step",
        },
        create_join_token,
        argument("NAME", "name of the new node"),
        option("--ttl TIME", "join token lifetime (default: 10m)", type=parse_duration),
        reach=CONNECTED_NODE,
    ),
    Command(
        "join - Join a cluster with a token from `cluster add`",
        "Set this node's name, addresses and seeds, join the cluster and restart the service. VMs keep\nrunning. A failed join leaves the node unchanged, and the command is safe to repeat. Stop the\nnode first if it is not managed by systemd.",
        {"novacron cluster join --token-file -": "paste the token"},
        join_cluster,
        option("--token-file FILE", "join token file; - for standard input", required=True),
        option(
            "--address IP",
            "address to advertise to other hosts (default: the local address of the route to them)",
        ),
        flag(
            "--force",
            "join even if this node belongs to another cluster or other nodes have joined it",
        ),
        reach=DATA_DIRECTORY,
        exit_codes=_EXIT_CODES,
    ),
]
