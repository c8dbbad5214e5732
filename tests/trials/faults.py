"""What befalls some hosts of a site for the length of a ``with`` block."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product

from novacron.data_directory import DataDirectory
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


@contextmanager
def clean_stop(site: Site, hosts: list[Host]) -> Iterator[None]:
    """As for an upgrade. The VMs keep running."""
    for host in hosts:
        host.stop()
    yield
    boot(hosts)


@contextmanager
def wiped_state(site: Site, hosts: list[Host]) -> Iterator[None]:
    """The hosts return without ``state/``, as after a restore by the manual."""
    with power_cut(site, hosts):
        for host in hosts:
            shutil.rmtree(DataDirectory(host.data).state)
        yield


@contextmanager
def restored(site: Site, hosts: list[Host]) -> Iterator[None]:
    """The hosts return with the data directories of their last :meth:`Host.back_up_database`."""
    with power_cut(site, hosts):
        for host in hosts:
            host.restore()
        yield


FAULTS = (power_cut, split, pause, mute, crash, deaf)
