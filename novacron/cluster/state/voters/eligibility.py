"""Determines whether this node can be a voter, and its etcd peer URL."""

from __future__ import annotations

import ipaddress
import os
import shutil
import socket
import subprocess
from typing import Final

from novacron.cluster.state.voters.process import etcd_missing_error
from novacron.parsing.address import join_address, split_address
from novacron.record import Record
from novacron.security import Security

_VERSION_TIMEOUT_SECONDS: Final = 20.0


class Eligibility(Record):
    url: str
    version: str
    why_not: str


def _free_port(host: str) -> int:
    """Return a free TCP port on *host*; raise OSError if that is not a local address."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as trial:
        trial.bind((host, 0))
        port: int = trial.getsockname()[1]
        return port


class EligibilityProbe:
    """Checks whether this node, at *address*, can run etcd on peer *port* (0 picks a free one)."""

    def __init__(self, security: Security, address: str, port: int) -> None:
        self._security = security
        self._address = address
        self._port = port
        self._versions: dict[tuple[str, float], str] = {}

    def check(self) -> Eligibility:
        """Return this node's etcd peer URL, etcd version and any reason it cannot vote. Blocks."""
        host = self._advertised_host()
        why = self._address_problem(host)
        url = "" if why else f"https://{join_address(host, self._port)}"
        program = shutil.which("etcd")
        if program is None:
            error = etcd_missing_error()
            return Eligibility(url, "", f"{error.why}; {error.remedy}")
        return Eligibility(url, self._etcd_version(program), why)

    def _advertised_host(self) -> str:
        try:
            return str(ipaddress.ip_address(self._address))
        except ValueError:
            if ":" not in self._address:
                return self._address
        return split_address(self._address)[0]

    def _address_problem(self, host: str) -> str:
        """Return why other voters could not reach etcd at *host*, or an empty string."""
        try:
            address = ipaddress.ip_address(host)
        except ValueError:
            address = None
        if address is None or address.is_unspecified:
            return f"the node advertises {host}, but voters need a specific IP address: set network.advertise_address"
        if str(address) not in self._security.certificates.material.names:
            return f"the node certificate does not include the advertised address {host}"
        try:
            self._port = self._port or _free_port(host)
            _free_port(host)
        except OSError as exc:
            return f"etcd cannot listen on the advertised address {host}: {exc.strerror}"
        return ""

    def _etcd_version(self, program: str) -> str:
        key = (program, os.stat(program).st_mtime)
        if key not in self._versions:
            try:
                output = subprocess.run(
                    [program, "--version"],
                    capture_output=True,
                    text=True,
                    timeout=_VERSION_TIMEOUT_SECONDS,
                    check=False,
                ).stdout
            except (OSError, subprocess.TimeoutExpired):
                return ""
            self._versions[key] = output.partition("\n")[0].rpartition(" ")[2]
        return self._versions[key]
