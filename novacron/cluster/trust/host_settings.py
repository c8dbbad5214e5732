"""Chooses a node's cluster settings and checks them against the host and its configuration."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Sequence
from typing import Any

from novacron.cluster.errors import AuthorityUnreachableError, HostSettingsError
from novacron.config.loaded import LoadedConfiguration
from novacron.parsing.address import host_of, is_loopback, is_wildcard, join_address, split_address


def choose_settings(
    configured: LoadedConfiguration,
    host: str,
    port: int,
    *,
    name: str = "",
    seeds: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the cluster settings for a node reachable at *host* with peer port *port*.

    The operator's *configured* values win; HostSettingsError if they would break the cluster.
    """
    own = configured.settings.network.advertise_address
    if own and host_of(own) == host:
        advertised = own
    elif port:
        advertised = join_address(host, port)
    else:
        raise _settings_conflict_error(configured, [("network.port", "a fixed port")])
    # A single-host test cluster opens no port to the network.
    local = is_loopback(host)
    listen = host if local else "::" if ":" in host else "0.0.0.0"
    values: dict[str, Any] = {"system.name": name} if name else {}
    values["api.listen_address"] = listen
    if local:
        values["api.tls"] = "on"
    values |= {"network.listen_address": listen, "network.advertise_address": advertised}
    if seeds:
        # A reinstalled host may still be listed as a voter.
        values["network.seeds"] = [seed for seed in seeds if seed != advertised]
    conflicts = [
        (key, str(value))
        for key, value in {"api.tls": "on", **values}.items()
        if is_explicitly_configured(configured, key)
        and not _is_compatible_setting(key, configured.value(key), value, local)
    ]
    if conflicts:
        raise _settings_conflict_error(configured, conflicts)
    return values


def is_explicitly_configured(configured: LoadedConfiguration, key: str) -> bool:
    return configured.source(key).layer != "default"


def _is_compatible_setting(key: str, actual: Any, required: Any, local: bool) -> bool:
    if key.endswith(".listen_address"):
        return local or not is_loopback(actual)
    if key == "api.tls":
        return bool(actual == "on" or (actual == "auto" and not local))
    if key == "network.seeds":
        return bool(actual)
    return bool(actual == required)


def _settings_conflict_error(
    configured: LoadedConfiguration, conflicts: Sequence[tuple[str, str]]
) -> HostSettingsError:
    return HostSettingsError(
        "the configuration conflicts with the cluster's settings",
        why="; ".join(
            f"{configured.source(key)} sets {key} to {configured.value(key)!r}, and the cluster "
            f"needs {required}"
            for key, required in conflicts
        ),
        remedy="remove the conflicting settings and run the command again; nothing was changed",
        key=conflicts[0][0],
    )


def parse_local_address(text: str) -> str:
    """Normalise an IP address, raising HostSettingsError unless this host has it."""
    try:
        address = ipaddress.ip_address(text.strip().strip("[]"))
    except ValueError:
        why = "expected an IP address without a port or prefix length"
    else:
        why = "other hosts cannot connect to that address"
        if not (address.is_unspecified or address.is_multicast or "%" in text):
            why = _why_cannot_bind(str(address), 0) and "the address is not assigned to this host"
    if why:
        raise HostSettingsError(
            f"cannot use the address {text[:80]!r}",
            why=why,
            remedy="specify an address that `ip address` lists; for a host name or NAT, set network.advertise_address in the configuration and omit --address",
        )
    return str(address)


def source_address_for(addresses: Sequence[str]) -> str:
    """Return the local address used to reach the first routable address. Sends nothing."""
    why = ""
    for address in addresses:
        try:
            family, kind, _, _, target = socket.getaddrinfo(
                *split_address(address), type=socket.SOCK_DGRAM
            )[0]
            with socket.socket(family, kind) as probe:
                probe.connect(target)
                return str(probe.getsockname()[0])
        except (OSError, UnicodeError) as exc:
            why = getattr(exc, "strerror", None) or str(exc)
    raise AuthorityUnreachableError(
        f"this host has no route to the cluster at {', '.join(addresses)}",
        why=why,
        remedy="connect the host to the cluster network and run the command again",
    )


def check_ports_free(configured: LoadedConfiguration) -> None:
    """Raise HostSettingsError if the API or peer port is in use, since a join is irreversible."""
    for section in ("api", "network"):
        host, port = (configured.value(f"{section}.{key}") for key in ("listen_address", "port"))
        if why := _why_cannot_bind(host, port):
            raise HostSettingsError(
                f"cannot listen on {f'port {port}' if is_wildcard(host) else join_address(host, port)}",
                why=why,
                remedy=f"stop the program that uses the port (`ss -ltnp`), or change {section}.port",
                key=f"{section}.port",
            )


def _why_cannot_bind(host: str, port: int) -> str:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((host, port))
    except PermissionError:
        return ""  # Unlike this command, the service may be allowed to bind a low port.
    except OSError as exc:
        return exc.strerror or str(exc)
    return ""
