"""The worker's reading of Ceph's answers."""

import socket
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from novacron.units import GIB, MIB
from novacron.vm.storage.rbd import worker
from novacron.vm.storage.rbd.client import Connection
from novacron.vm.storage.rbd.worker import Session

PREFIXES = "", "v1:", "v2:", "any:"


@pytest.mark.parametrize("address", ["192.0.2.1:0/47", "[2001:db8::1]:0/47"])
def test_a_blocklist_entry_is_found_whichever_protocol_its_address_names(address):
    listed = []
    session = SimpleNamespace(_cluster=SimpleNamespace(command=lambda prefix: listed))
    ours = [prefix + address for prefix in PREFIXES]
    for prefix in PREFIXES:
        listed[:] = [{"addr": prefix + address, "until": "1970-01-01T02:00:00.000000+0100"}]
        assert Session.blocklisted(session, [*ours, f"{address}11"]) == dict.fromkeys(ours, 3600)


@pytest.mark.parametrize(("has_map", "walks"), [(True, 1), (False, 3)])
@pytest.mark.parametrize(
    ("call", "result"), [(("used", "db", "", ""), 4 * MIB), (("regions", "db", "", GIB), [8])]
)
def test_a_walk_reports_progress_which_renews_the_timeout(
    monkeypatch, has_map, walks, call, result
):
    def diff_iterate(offset, length, since, visit, **options):
        if offset <= 8 * GIB < offset + length:
            visit(8 * GIB, 4 * MIB, True)

    image = Mock(size=lambda: 9 * GIB, features=lambda: 1, flags=lambda: int(not has_map))
    image.diff_iterate = diff_iterate
    rbd = Mock(RBD_FEATURE_FAST_DIFF=1, RBD_FLAG_FAST_DIFF_INVALID=1)
    rbd.Image.return_value = image
    monkeypatch.setattr(worker, "PROGRESS_INTERVAL_SECONDS", 0)
    monkeypatch.setattr(worker, "send_frame", sent := Mock(wraps=worker.send_frame))
    ours, theirs = socket.socketpair()
    server = threading.Thread(target=worker.serve, args=(theirs, Mock(rbd=rbd)))
    server.start()
    with ours:
        assert Connection(Mock(), ours).call_blocking(*call) == result
    server.join()
    assert [one.args[1] for one in sent.call_args_list].count(worker.PROGRESS) == walks + 1
