"""The kept text of this node's VMs is always that of their present entries."""

import json

from hypothesis import given
from hypothesis import strategies as st

from novacron.api.operations.own_vms import EncodedOwnVms

ENTRIES = st.fixed_dictionaries(
    {
        "id": st.sampled_from("abc"),
        "why": st.sampled_from(["", "é", ',"uptime_seconds":null']),
        "uptime_seconds": st.none() | st.floats(0, 1e9),
        "tags": st.lists(st.sampled_from(["prod", "dev"]), max_size=1),
    }
)


@given(st.lists(st.lists(ENTRIES, unique_by=lambda vm: vm["id"]), max_size=6))
def test_each_list_has_the_text_of_its_own_entries(lists):
    encoded = EncodedOwnVms()
    for vms in lists:
        before = json.dumps(vms)
        assert json.loads(b"".join(encoded.encode(vms).parts)) == vms
        assert json.dumps(vms) == before
