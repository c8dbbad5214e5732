"""The addresses that a guest's own frames show."""

from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from novacron.vm.networks.sent_frames import claims_in


def frame(kind, packet, tags=b""):
    content = b"\xff" * 6 + b"\x52\x54\0\0\0\1" + tags + bytes.fromhex(kind) + packet
    return len(content).to_bytes(4) + content


def arp(sender, target, tags=b""):
    pairs = bytes(6) + ip_address(sender).packed + bytes(6) + ip_address(target).packed
    return frame("0806", bytes.fromhex("0001080006040001") + pairs, tags)


def discovery(kind, source, target):
    header = bytes.fromhex("6000000000183aff") + ip_address(source).packed + bytes(16)
    return frame("86dd", header + bytes([kind]) + bytes(7) + ip_address(target).packed)


def dhcp(options):
    header = b"\x45" + bytes(8) + b"\x11" + bytes(10) + bytes.fromhex("0044004300000000")
    return frame("0800", header + bytes(236) + bytes.fromhex("63825363") + options)


@pytest.mark.parametrize(
    ("stream", "addresses"),
    [
        (arp("192.0.2.10", "192.0.2.1"), ("192.0.2.10",)),
        (arp("0.0.0.0", "192.0.2.10"), ("192.0.2.10",)),
        (arp("192.0.2.10", "192.0.2.1", b"\x81\0\0\x0a"), ("192.0.2.10",)),
        (arp("169.254.3.4", "169.254.3.4"), ()),
        (discovery(135, "::", "2001:db8::10"), ("2001:db8::10",)),
        (discovery(135, "2001:db8::10", "2001:db8::1"), ("2001:db8::10",)),
        (discovery(136, "fe80::1", "2001:db8::10"), ("2001:db8::10",)),
        (discovery(135, "fe80::1", "2001:db8::1"), ()),
        (discovery(135, "::", "fe80::1"), ()),
    ],
)
def test_a_frame_shows_the_guests_own_address_and_never_its_neighbours(stream, addresses):
    assert claims_in(stream, is_cut=False) == (addresses, False)


def test_the_dhcp_request_of_the_guest_counts_and_that_of_its_firmware_does_not():
    assert claims_in(dhcp(b"\x35\1\1\xff"), is_cut=False).asks_dhcp
    assert not claims_in(dhcp(b"\x35\1\1\0\x3c\x0ePXEClient:Arch\xff"), is_cut=False).asks_dhcp


def test_the_whole_frames_of_an_overwritten_ring_are_found():
    first, rest = dhcp(b"\xff"), arp("192.0.2.10", "192.0.2.1") + arp("192.0.2.11", "192.0.2.1")
    for cut in range(1, len(first) + 1):
        assert claims_in(first[cut:] + rest, is_cut=True) == (("192.0.2.10", "192.0.2.11"), False)


@given(st.sampled_from(["0806", "0800", "86dd", "8100"]), st.binary(max_size=90), st.booleans())
def test_whatever_a_guest_sends_gives_only_addresses(kind, packet, is_cut):
    for stream in (frame(kind, packet), packet, discovery(136, "::", "::2")[: 58 + len(packet)]):
        for address in claims_in(stream, is_cut=is_cut).addresses:
            assert str(ip_address(address)) == address
