"""``novacron pki init``: what the first node of a cluster needs before its first boot."""

from __future__ import annotations

import time

from novacron.cluster.errors import LivedNodeError
from novacron.cluster.join import identity, prepared
from novacron.config.schema import Settings
from novacron.data_directory import DataDirectory
from novacron.security.keys.keyring import Keyring
from novacron.security.pki.authority import Authority
from novacron.security.pki.inspection import authority_name, load_certificates


def found(directory: DataDirectory, settings: Settings, name: str) -> bool:
    """Make identity, master key, keyring and authority, where they are not there yet; returns
    whether the authority was made. Blocks. In the order in which a first boot makes them, so that
    whatever is cut short here is gone on with there.

    Args:
      name: The cluster's name, for people; empty for the node's id.

    Raises:
      LivedNodeError: this node trusts another authority, or its own has another name.
      DataDirectoryBusyError: the node runs, and has no authority yet.
      KeyringError, CertificateError, StorageFailedError: of what is there.
    """
    security = settings.security
    if security.ca_certificate or (directory.pki / "joined.json").exists():
        raise LivedNodeError(
            "this node makes no authority",
            why="it trusts one from outside, as configured"
            if security.ca_certificate
            else "it has joined the authority of another node",
            remedy="run this on the node that is to hold the authority; `novacron pki show` tells "
            "which one this node trusts",
            key="security.ca_certificate" if security.ca_certificate else "",
        )
    path = directory.pki / "ca.pem"
    if path.exists():
        present = authority_name(load_certificates(path.read_bytes(), str(path))[0])
        if name and present != name:
            raise LivedNodeError(
                "the authority is not renamed",
                why=f"it is called {present}, in a certificate that others may trust",
                remedy="leave --name out to go on with it; for a new authority, move pki/ca.key and "
                "pki/ca.pem away first, after which every node has to join again",
            )
        return False
    with prepared(directory, "novacron pki init"):
        node_id = identity(directory, settings.system.node_id, time.time())
        keyring = Keyring.of(security, directory, insist=True)
        keyring.open()
        authority = Authority(directory, keyring, security.ca_days)
        authority.ensure(node_id, time.time(), 0.0, security.clock_tolerance, name=name)
        keyring.close()
    return True
