"""What a node publishes and logs about others that go silent."""

from unittest import mock

from novacron.orchestration.fence.hosted import HostedVms


def test_a_removed_node_is_neither_lost_nor_back(monkeypatch):
    hosted = mock.Mock(_node_states={})
    hosted._catalog.name_of = str
    monkeypatch.setattr("novacron.orchestration.fence.hosted.log", log := mock.Mock())
    for lost, removed in (("ab", ""), ("abc", "bc"), ("", "bc")):
        HostedVms.report_lost_nodes(hosted, set(lost), set(), set(removed))
    published = [(call.args[1], call.kwargs["state"]) for call in hosted._events.publish.mock_calls]
    assert sorted(published) == [("a", "back"), ("a", "lost"), ("b", "lost")]
    assert sorted(call.kwargs["extra"]["peer"] for call in log.mock_calls) == ["a", "a", "b"]
