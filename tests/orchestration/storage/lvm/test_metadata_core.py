"""When a version of a group's metadata is certain to be the latest."""

import pytest

from novacron.orchestration.storage.lvm.metadata_core import Evidence, HostVersions, find_latest


def hosts(**last_read):
    return {name: HostVersions(last, range(1, last + 1)) for name, last in last_read.items()}


@pytest.mark.parametrize(
    ("evidence", "latest", "doubt"),
    [
        (Evidence(0, hosts(a=7, b=9), []), 9, ""),
        (Evidence(9, hosts(a=7), ["b"]), 9, ""),
        (Evidence(8, hosts(a=9), ["b"]), 9, ""),
        (Evidence(0, hosts(a=9), ["b"], 9, True), 9, ""),
        (Evidence(0, hosts(a=8), ["b"], 9, True), 9, ""),
        (Evidence(0, hosts(a=9), ["b"], 9, False), 9, "b may have made a later one"),
        (Evidence(0, hosts(a=9, b=0), []), 9, "b may have made a later one"),
        (Evidence(5, hosts(a=9), []), 9, "the LUN has version 5"),
        (Evidence(0, hosts(a=9), [], 7, True), 9, "has left version 7"),
        (Evidence(0, hosts(a=9) | {"b": HostVersions(5, [5, 9])}, []), 9, "the LUN went back"),
        (Evidence(0, hosts(a=0), []), 0, "no host"),
    ],
)
def test_the_latest_version_needs_a_witness_or_every_host(evidence, latest, doubt):
    found = find_latest(evidence)
    assert (found.sequence, bool(found.doubt)) == (latest, bool(doubt))
    assert doubt in found.doubt
