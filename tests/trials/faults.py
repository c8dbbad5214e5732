"""What befalls some hosts of a site for the length of a ``with`` block."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product

from tests.trials.site import Host, Site, boot


@contextmanager
def mute(site: Site, hosts: list[Host]) -> Iterator[None]:
    with site.cut(product(hosts, site.without(hosts))):
        yield


@contextmanager
def deaf(site: Site, hosts: list[Host]) -> Iterator[None]:
    with site.cut(product(site.without(hosts), hosts)):
        yield


@contextmanager
def split(site: Site, hosts: list[Host]) -> Iterator[None]:
    with mute(site, hosts), deaf(site, hosts):
        yield


@contextmanager
def power_cut(site: Site, hosts: list[Host]) -> Iterator[None]:
    # A host without power closes no connection and refuses none.
    with split(site, hosts):
        for host in hosts:
            host.power_off()
        yield
    boot(hosts)


@contextmanager
def crash(site: Site, hosts: list[Host]) -> Iterator[None]:
    """Of the node alone: launcher and machines are left."""
    for host in hosts:
        host.kill()
    yield
    boot(hosts)


@contextmanager
def pause(site: Site, hosts: list[Host]) -> Iterator[None]:
    """Of the node and its etcd."""
    for host in hosts:
        host.signal(signal.SIGSTOP, "python", "etcd")
    yield
    for host in hosts:
        host.signal(signal.SIGCONT, "python", "etcd")


FAULTS = (power_cut, split, pause, mute, crash, deaf)
