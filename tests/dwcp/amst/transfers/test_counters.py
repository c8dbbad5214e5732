"""How many of a link's bytes on the wire count as one transfer's."""

from types import SimpleNamespace

import pytest

from novacron.dwcp.amst.transfers.counters import WireShare
from novacron.dwcp.link import LinkCounters


class CountingLink:
    def __init__(self, sent=0, wire=0):
        self.count(sent, wire)

    def count(self, sent, wire):
        self.counters = LinkCounters(sent_bytes=sent, wire_sent_bytes=wire)

    def statistics(self):
        return SimpleNamespace(counters=self.counters, streams=())


def test_what_arrives_between_two_counters_is_not_lost():
    link = CountingLink(sent=1000, wire=1100)
    share = WireShare(link, "sent", 50)
    assert share.advance(50) == 0
    told = 0.0
    # The link had got further each time when it was asked.
    for moved, sent in ((150, 200), (350, 400), (450, 400)):
        link.count(1000 + sent, 1100 + sent * 1.1)
        told += share.advance(moved)
    assert told == pytest.approx(440)


def test_two_transfers_share_what_their_link_sent():
    link = CountingLink()
    ours, theirs = WireShare(link, "sent", 0), WireShare(link, "sent", 0)
    ours.advance(0)
    theirs.advance(0)
    link.count(400, 440)
    assert ours.advance(100) == pytest.approx(110)
    assert theirs.advance(300) == pytest.approx(330)


def test_what_was_told_stays_when_the_link_is_gone():
    link = CountingLink(sent=10, wire=20)
    share = WireShare(link, "sent", 0)
    share.advance(0)
    link.count(110, 130)
    assert share.advance(100) == pytest.approx(110)
    link.count(0, 0)
    assert share.advance(100) == 0
