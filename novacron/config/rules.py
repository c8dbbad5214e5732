"""Validation rules that involve more than one configuration key."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from itertools import combinations
from typing import Any

from novacron.config import keys, pci_addresses
from novacron.config.errors import ConfigProblem
from novacron.config.layers import Layer
from novacron.config.provenance import DEFAULT
from novacron.config.schema import URL, AlertSettings, ApiSettings, NetworkSettings, Settings
from novacron.parsing.address import (
    host_of,
    is_address,
    is_wildcard,
    parse_host_address,
    partition_address,
)

ReportViolation = Callable[[tuple[str, ...], str, str], None]
"""Reports a violated rule: its keys, the error, and the accepted values."""

_MIN_WINDOW_CHUNKS = 4
"""With fewer chunks in a window, streams wait for each other's acknowledgements."""


def check_rules(settings: Settings, merged: Layer) -> list[ConfigProblem]:
    """Return all cross-key rule violations, each reported at a key that was explicitly set."""
    problems: list[ConfigProblem] = []

    def report_violation(names: tuple[str, ...], message: str, accepted: str) -> None:
        """Record a violated configuration rule at the first of its keys that was set."""
        key = next((name for name in names if tuple(name.split(".")) in merged), names[0])
        entry = merged.get(tuple(key.split(".")))
        problems.append(ConfigProblem(key, entry.source if entry else DEFAULT, message, accepted))

    security = settings.security
    if security.renew_before_days >= security.certificate_days:
        report_violation(
            ("security.renew_before_days", "security.certificate_days"),
            f"a certificate valid for {security.certificate_days} days would be renewed constantly, since renewal starts {security.renew_before_days} days before expiry",
            "security.renew_before_days less than security.certificate_days",
        )
    files = {
        "security.ca_certificate": security.ca_certificate,
        "security.certificate": security.certificate,
        "security.private_key": security.private_key,
    }
    if any(files.values()) and not all(files.values()):
        missing = [name for name, value in files.items() if not value]
        configured = tuple(name for name, value in files.items() if value)
        report_violation(
            configured,
            f"{' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} not set",
            "all of " + ", ".join(files) + ", or none",
        )

    boot = settings.boot
    for phase in ("pre_init", "core", "services", "post_init"):
        if getattr(boot.deadlines, phase) > boot.deadlines.total:
            report_violation(
                (f"boot.deadlines.{phase}", "boot.deadlines.total"),
                f"exceeds the deadline of the whole boot ({boot.deadlines.total:g} s)",
                "at most boot.deadlines.total",
            )
    if boot.retry.delay > boot.retry.max_delay:
        report_violation(
            ("boot.retry.delay", "boot.retry.max_delay"),
            f"the initial delay exceeds the maximum delay ({boot.retry.max_delay:g} s)",
            "at most boot.retry.max_delay",
        )
    if boot.health.deep_interval < boot.health.interval:
        report_violation(
            ("boot.health.deep_interval", "boot.health.interval"),
            "deep checks would run more often than shallow ones",
            "at least boot.health.interval",
        )

    ass = settings.dwcp.ass
    if ass.voters % 2 == 0:
        report_violation(
            ("dwcp.ass.voters",),
            f"{ass.voters} voters tolerate no more failures than {ass.voters - 1}",
            "1, 3 or 5",
        )
    if ass.mode == "gossip" and ass.endpoints:
        report_violation(
            ("dwcp.ass.mode", "dwcp.ass.endpoints"),
            "a node in gossip mode does not use etcd",
            "auto, or no dwcp.ass.endpoints",
        )
    for endpoint in ass.endpoints:
        if not re.fullmatch(r"https?://(\[[0-9A-Fa-f:.]+\]|[^:/\[\]\s]+):[0-9]{1,5}", endpoint):
            report_violation(
                ("dwcp.ass.endpoints",), "invalid endpoint URL", "http(s)://host:port of each"
            )
    if (ass.certificate is None) != (ass.private_key is None):
        report_violation(
            ("dwcp.ass.certificate", "dwcp.ass.private_key"),
            "the certificate and its private key must be set together",
            "both dwcp.ass.certificate and dwcp.ass.private_key, or neither",
        )

    _check_alert_receivers(settings.monitoring.alerts, report_violation)

    resources = settings.resources
    if resources.min_free_disk_bytes > resources.min_disk_bytes:
        report_violation(
            ("resources.min_free_disk_bytes", "resources.min_disk_bytes"),
            "the minimum free space exceeds the minimum disk size",
            "at most resources.min_disk_bytes",
        )

    network = settings.network
    if network.ping_interval >= network.idle_timeout:
        report_violation(
            ("network.ping_interval", "network.idle_timeout"),
            f"a session would be closed as idle ({network.idle_timeout:g} s) before its next ping",
            "less than network.idle_timeout",
        )
    if network.max_connections_per_peer > network.max_connections:
        report_violation(
            ("network.max_connections_per_peer", "network.max_connections"),
            "the per-peer limit exceeds the total limit",
            "at most network.max_connections",
        )
    addresses = [("network.seeds", seed) for seed in network.seeds]
    if network.advertise_address is not None:
        addresses.append(("network.advertise_address", network.advertise_address))
    for key, address in addresses:
        if not is_host_and_port(address):
            report_violation(
                (key,),
                f"{address!r} is not host:port",
                "a name or address and a port, such as node-2:7401 or [2001:db8::2]:7401",
            )
    for section, listener in _listeners(settings).items():
        address = listener.listen_address or ""
        if (partition_address(address)[1] or "").isdecimal():
            report_violation(
                (f"{section}.listen_address",),
                f"{address!r} includes a port",
                f"the address alone; the port belongs in {section}.port",
            )
    _check_second_address(network, report_violation)
    _check_proxy_settings(settings.api, report_violation)
    _check_transport_settings(settings, report_violation)
    for name, mistake, accepted in pci_addresses.find_mistakes(settings.vm.pci_devices):
        report_violation((f"vm.pci_devices.{name}",), mistake, accepted)
    problems += _check_paths(merged)
    _check_ports(settings, report_violation)
    return problems


def _check_second_address(network: NetworkSettings, report_violation: ReportViolation) -> None:
    if not (text := (network.second_address or "").strip()):
        return
    try:
        host = parse_host_address(text)
    except ValueError as exc:
        why = str(exc)
    else:
        if host != host_of(network.advertise_address or network.listen_address).lower():
            return
        why = "it is the node's first address"
    report_violation(
        ("network.second_address",),
        f"cannot use {text!r}: {why}",
        "this host's IP address on another network, such as 10.0.1.5 or 2001:db8:1::5",
    )


def _check_proxy_settings(api: ApiSettings, report: ReportViolation) -> None:
    """Validate the API's reverse proxy settings: trusted addresses and URL path prefix."""
    for entry in api.trusted_proxies:
        if fault := _why_proxy_cidr_invalid(entry):
            report(
                ("api.trusted_proxies",),
                f"{entry!r} {fault}",
                "IP addresses and CIDR ranges, such as [192.0.2.10, 10.1.0.0/24]",
            )
    if not (prefix := api.path_prefix.rstrip("/")):
        return
    if len(prefix) > 200 or not re.fullmatch(r"(/(?!\.+(/|$))[\w.~-]+)+", prefix, re.ASCII):
        report(
            ("api.path_prefix",),
            f"{api.path_prefix[:200]!r} is not a plain absolute path",
            "a path such as /novacron: up to 200 ASCII letters, digits and / . _ ~ -",
        )
    elif re.fullmatch(r"/(api|livez|readyz|startupz|(api/v1|web)(/.*)?)", prefix):
        # The node could not tell whether the proxy had stripped the prefix.
        report(
            ("api.path_prefix",),
            f"the node itself serves {prefix}",
            "another path, such as /novacron",
        )


def _why_proxy_cidr_invalid(entry: str) -> str:
    """Return why an api.trusted_proxies entry is not a valid address range, or ""."""
    try:
        network = ipaddress.ip_network(entry, strict=False)
    except ValueError:
        return "is not an IP address or a CIDR range"
    if int(ipaddress.ip_interface(entry)) != int(network.network_address):
        return f"has host bits set; the range is {network}"
    if network.prefixlen == 0:
        return "would let every client spoof its address"
    if mapped := getattr(network.network_address, "ipv4_mapped", None):
        return f"is IPv4 written as IPv6; write {mapped}"
    return ""


def _check_transport_settings(settings: Settings, report: ReportViolation) -> None:
    """Report conflicting ``dwcp.amst`` data transport settings."""
    amst = settings.dwcp.amst
    if amst.encryption == "off" and settings.dwcp.mode != "datacenter":
        report(
            ("dwcp.amst.encryption", "dwcp.mode"),
            f"data would cross a network in {settings.dwcp.mode} mode unencrypted",
            "off only with dwcp.mode datacenter, else on",
        )
    for directory in amst.directories:
        if not directory.startswith("/") or "\0" in directory or ".." in directory.split("/"):
            report(
                ("dwcp.amst.directories",),
                f"{directory!r} is not an absolute directory",
                "absolute paths without .., such as /srv/images",
            )
    if amst.streams_min > amst.streams_max:
        report(
            ("dwcp.amst.streams_min", "dwcp.amst.streams_max"),
            f"the minimum number of streams exceeds the maximum ({amst.streams_max})",
            "at most dwcp.amst.streams_max",
        )
    elif amst.streams_start and not amst.streams_min <= amst.streams_start <= amst.streams_max:
        report(
            ("dwcp.amst.streams_start", "dwcp.amst.streams_min", "dwcp.amst.streams_max"),
            f"is outside the allowed range of {amst.streams_min} to {amst.streams_max} streams",
            "0, or from dwcp.amst.streams_min to dwcp.amst.streams_max",
        )
    if amst.window_bytes < _MIN_WINDOW_CHUNKS * amst.chunk_bytes:
        report(
            ("dwcp.amst.window_bytes", "dwcp.amst.chunk_bytes"),
            f"holds fewer than {_MIN_WINDOW_CHUNKS} chunks of {amst.chunk_bytes} bytes",
            f"at least {_MIN_WINDOW_CHUNKS} times dwcp.amst.chunk_bytes",
        )


def _check_paths(merged: Layer) -> list[ConfigProblem]:
    """Reject paths with unset variables or control characters, which would create stray data."""
    problems = []
    for path, entry in merged.items():
        key = keys.find(path)
        shape = keys.shape_at(key, path) if key is not None else keys.ValueType("")
        if "path" not in (shape.kind, shape.item and shape.item.kind) and shape.kind != "reference":
            continue
        for text in entry.value if isinstance(entry.value, tuple) else (entry.value,):
            message = ""
            if variable := re.search(r"\$(\w+|\{\w+\})", text or ""):
                message = f"refers to the unset variable {variable[1].strip('{}')}"
            elif any(ord(character) < 32 for character in text or ""):
                message = "contains a control character, such as a newline"
            if message:
                problems.append(ConfigProblem(".".join(path), entry.source, message, "a path"))
    return problems


def _listeners(settings: Settings) -> dict[str, Any]:
    """Return the sections that have their own listener, in bind order."""
    return {
        "api": settings.api,
        "network": settings.network,
        "monitoring": settings.monitoring,
        "dwcp.amst": settings.dwcp.amst,
    }


def _check_alert_receivers(alerts: AlertSettings, report: ReportViolation) -> None:
    if not all(re.fullmatch(URL, url) for url in alerts.alertmanagers):
        accepted = "http(s)://host:port of each, without user and password"
        report(("monitoring.alerts.alertmanagers",), "invalid URL", accepted)
    mail, prefix = alerts.mail, "monitoring.alerts.mail"
    for one, other in (("server", "to"), ("user", "password")):
        if bool(getattr(mail, one)) != bool(getattr(mail, other)):
            both = (f"{prefix}.{one}", f"{prefix}.{other}")
            report(both, "must be set as a pair", f"both {' and '.join(both)}, or neither")
    if mail.server and not is_host_and_port(mail.server):
        report((f"{prefix}.server",), "invalid server address", "host:port")
    if mail.password and mail.tls == "off":
        report((f"{prefix}.tls",), "the password would be sent unencrypted", "starttls or implicit")
    for key, address in [("sender", mail.sender), *(("to", one) for one in mail.to)]:
        if address is not None and not is_email_address(address):
            report((f"{prefix}.{key}",), f"{address!r} is not an email address", "name@example.org")


def is_email_address(text: str) -> bool:
    """Return whether *text* is ``name@example.org`` or ``Name <name@example.org>``."""
    plain = r"[\w.+'=%-]+@[\w-]+(\.[\w-]+)*"
    return bool(re.fullmatch(rf"{plain}|[\w -]*<{plain}>", text))


def is_host_and_port(text: str) -> bool:
    return is_address(text) and not set(text) & set("/@ \t")


def _check_ports(settings: Settings, report: ReportViolation) -> None:
    """Report two listeners that use the same address and port."""
    for (first, one), (second, other) in combinations(_listeners(settings).items(), 2):
        hosts = {each.listen_address or settings.network.listen_address for each in (one, other)}
        overlap = len(hosts) == 1 or any(not host or is_wildcard(host) for host in hosts)
        if overlap and one.port == other.port != 0:
            report(
                (f"{second}.port", f"{first}.port"),
                f"{second}.port and {first}.port are both {one.port} on one address",
                "a different port for each, or 0 for a free one",
            )
