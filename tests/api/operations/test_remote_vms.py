"""The list from encoded entries is the list from the entries themselves."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.api.json_text import encode_response
from novacron.api.operations import remote_vms
from novacron.api.operations.remote_vms import EncodedVms, list_remote_vms
from novacron.http import asgi
from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.vm_list import VmList
from tests.api.projects.teams import add_project, token
from tests.orchestration.nodes.vm_catalog.test_names import put
from tests.orchestration.nodes.vm_history.test_listings import without_leftovers

IDS = st.sampled_from("123456")
VMS = st.fixed_dictionaries(
    {
        "id": IDS,
        "name": st.sampled_from(["web", "Web", "web-1", "db"]),
        "state": st.sampled_from(["running", "stopped", "unknown"]),
        "why": st.sampled_from(["", 'é,"uptime_seconds":null']),
        "uptime_seconds": st.sampled_from([None, 3.5]),
        "started_at": st.sampled_from([None, 10.25, 1000.0]),
        "taken_from": st.sampled_from([None, "a", "b"]),
        "node": st.sampled_from("abc"),
    }
)
# None keeps a node's list, and a change keeps its other entries, as a response does.
NODES = st.tuples(
    st.sampled_from(["answers", "answers", "silent"]),
    st.sampled_from([None, 20.5, 30.0]),
    st.none() | st.tuples(st.lists(VMS, max_size=3), st.lists(IDS, max_size=2)),
    st.sampled_from(["", "", "-renamed"]),
)
LISTS = st.tuples(
    st.sets(IDS, max_size=1), st.tuples(NODES, NODES, NODES), st.lists(VMS, max_size=1)
)


@given(st.lists(LISTS, min_size=1, max_size=3))
def test_the_encoded_list_is_the_plain_one_after_any_changes(lists):
    encoded, vms = EncodedVms(), dict.fromkeys("abc", VmList())
    for here, nodes, stranded in lists:
        neighbours = []
        for id, (state, listed_at, changes, suffix) in zip(vms, nodes, strict=True):
            vms[id] = vms[id].with_changes(*changes) if changes else vms[id]
            neighbours.append(
                Neighbour(Node(id, id + suffix), state, vms=vms[id], listed_at=listed_at)
            )
        own = [{"id": id, "name": "own", "state": "running"} for id in here]
        catalog = {vm["id"]: vm["node"] for vm in stranded}
        _, neighbours, stranded = without_leftovers(own, neighbours, stranded, catalog)
        text = encode_response({"a": 1, "vms": encoded.encode(neighbours, stranded), "z": []})
        plain = list_remote_vms(neighbours, stranded)
        assert json.loads(b"".join(text)) == {"a": 1, "vms": plain, "z": []}


def test_the_uptime_follows_the_clock_of_the_node_without_a_new_encoding(monkeypatch):
    vm = {"id": "1", "name": "web", "state": "running", "uptime_seconds": 1.0, "started_at": 99.0}
    one = Neighbour(Node("b", "b"), "answers", vms=VmList([vm]), listed_at=100.0)
    encoded = EncodedVms()
    encoded.encode([one], ())
    monkeypatch.setattr(remote_vms, "encode", None)
    text = encoded.encode([one._replace(listed_at=160.5)], ())
    assert json.loads(b"".join(text.parts)) == [{**vm, "node": "b", "uptime_seconds": 61.5}]


@pytest.mark.slow
async def test_each_caller_gets_the_current_list_of_its_own_projects(pair, monkeypatch):
    monkeypatch.setattr(asgi, "CHUNK_BYTES", 100)
    await add_project("shop", pair.a, pair.b)
    host = pair.b.real[Orchestration].host
    web, _ = await put(host, "shop_web"), await put(host, "db")
    assert (await pair.a.get("/cluster/vms"))["elsewhere"] == (await pair.b.get("/vms"))["vms"]
    [peer] = await (await pair.a.real[Nodes].use()).neighbours.query_all()
    assert peer.listed_at is not None

    host.power.report_failed_start(web.id, "changed without an event")
    listed = (await pair.a.get("/cluster/vms"))["elsewhere"]
    assert [vm["last_exit"] for vm in listed] == [None, "changed without an event"]
    async with pair.a.client() as admin:
        assert (await admin.head("/cluster/vms")).content == b""
    async with pair.a.client(await token(pair.a, "shop")) as member:
        assert (await member.get("/cluster/vms")).json()["elsewhere"] == listed[1:]
