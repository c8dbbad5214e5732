"""The worker's reading of Ceph's answers."""

from types import SimpleNamespace

import pytest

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
