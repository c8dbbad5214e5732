"""The SFTP client against servers that answer in unusual or wrong ways."""

import contextlib
import socket
import struct
import threading
from queue import SimpleQueue

import pytest

from novacron.vm import sftp
from novacron.vm.sftp import Limits, SftpClient, SilenceError, StatusError
from tests.waiting import DEADLINE

CONTENT = bytes(range(251)) * 1000
CHUNK_BYTES = 65536
LIMITS = Limits(CHUNK_BYTES, 4, DEADLINE)


def packet(kind, number, body=b""):
    return struct.pack(">IBI", len(body) + 5, kind, number) + body


def prefixed(content):
    return len(content).to_bytes(4) + content


def data(number, content):
    return packet(103, number, prefixed(content))


def status(number, value):
    return packet(101, number, value.to_bytes(4))


def from_content(number, at, count):
    return data(number, CONTENT[at : at + count]) if at < len(CONTENT) else status(number, 1)


VERSION = packet(2, 3)


@contextlib.contextmanager
def client_of(respond, *, limits=LIMITS, greeting=VERSION, layout=">5xIQI", broken=id):
    """*respond* gets the requests that have arrived together, by default as number, offset, length.

    The server ends the session if it returns None.
    """
    ours, theirs = socket.socketpair()

    def serve():
        with theirs, contextlib.suppress(OSError):
            theirs.recv(9)
            theirs.sendall(greeting)
            while requests := theirs.recv(4096):
                if (response := respond([*struct.iter_unpack(layout, requests)])) is None:
                    return
                theirs.sendall(response)

    (server := threading.Thread(target=serve)).start()
    try:
        client = SftpClient(ours, limits, broken)
        try:
            yield client
        finally:
            client.disconnect()
    finally:
        server.join()


def test_reads_are_in_flight_together_and_may_come_back_short_and_out_of_order():
    batches = []

    def respond(reads):
        batches.append(len(reads))
        return b"".join(from_content(n, at, min(count, 30000)) for n, at, count in reads[::-1])

    with client_of(respond) as client:
        assert client.read(b"", 7, 3 * CHUNK_BYTES + 5) == CONTENT[7 : 3 * CHUNK_BYTES + 12]
    assert batches == [4, 3, 3]


@pytest.mark.parametrize("length", [None, 0, 1, 4000, 8000, 8001, 11_000, 20_000])
def test_a_read_ends_with_its_length_or_the_file_and_keeps_to_the_limits(length):
    def respond(reads):
        batches.append(reads)
        return b"".join(from_content(*one) for one in reads)

    batches = []
    with client_of(respond, limits=LIMITS._replace(chunk_bytes=1000)) as client:
        assert client.read(b"", 240_000, length) == CONTENT[240_000:][:length]
    assert all(len(reads) <= 4 and all(one[2] <= 1000 for one in reads) for reads in batches)


def test_data_behind_the_reported_end_of_a_file_is_dropped():
    def respond(reads):
        return b"".join(
            status(n, 1) if at == CHUNK_BYTES else from_content(n, at, count)
            for n, at, count in reads
        )

    with client_of(respond) as client:
        assert client.read(b"", 0, 3 * CHUNK_BYTES) == CONTENT[:CHUNK_BYTES]


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (data(0, bytes(11)), "other data"),
        (data(0, b""), "other data"),
        (packet(102, 0), "wrong kind"),
        (status(0, sftp.OK), "status 0"),
        (status(0, sftp.END_OF_FILE), "status 1"),
        (data(7, bytes(10)), "a request that was not made"),
        (data(0, bytes(sftp.MAX_PACKET_BYTES)), "does not speak SFTP"),
        (None, "session has ended"),
    ],
    ids=["long", "empty", "kind", "ok", "end", "unasked", "huge", "closed"],
)
def test_a_wrong_response_is_no_data(response, cause):
    with client_of(lambda _: response) as client, pytest.raises(OSError, match=cause):
        client.read_exactly(b"", 0, 10)


def test_a_refusal_leaves_the_session_usable():
    def respond(reads):
        return b"".join(
            status(n, sftp.FAILURE) if at == 0 else from_content(n, at, count)
            for n, at, count in reads
        )

    with client_of(respond) as client:
        with pytest.raises(StatusError) as refusal:
            client.read(b"", 0, 2 * CHUNK_BYTES)
        assert refusal.value.status == sftp.FAILURE
        assert client.read(b"", 5, 5) == CONTENT[5:10]


def test_a_failed_session_is_reported_and_fails_every_later_call():
    errors = SimpleQueue()
    with client_of(lambda _: None, broken=errors.put) as client:
        for _ in range(2):
            with pytest.raises(ConnectionError):
                client.read(b"", 0, 10)
    assert errors.qsize() == 1


@pytest.mark.parametrize("greeting", [b"Welcome to the NAS\n", status(3, 0)])
def test_a_server_must_begin_with_its_version(greeting):
    with pytest.raises(OSError, match="does not speak SFTP"), client_of(id, greeting=greeting):
        pass


def test_silence_ends_the_wait_for_the_version_and_is_the_only_error():
    errors, limits = SimpleQueue(), LIMITS._replace(silence_seconds=0.01)
    with pytest.raises(SilenceError), client_of(id, limits=limits, greeting=b"", broken=errors.put):
        pass
    assert errors.empty()


def test_a_listing_has_pages_that_may_be_larger_than_any_other_packet():
    def page(names):
        # The flags announce a size, and one extension.
        attributes = struct.pack(">IQI", 1 | 1 << 31, 7, 1) + prefixed(b"key") + prefixed(b"value")
        entries = (prefixed(name.encode()) + prefixed(b"ls -l") + attributes for name in names)
        return len(names).to_bytes(4) + b"".join(entries)

    def respond(requests):
        [[number]] = requests
        return packet(104, number, pages.pop(0)) if pages else status(number, 1)

    names = [f"{number:064x}" for number in range(2000)]
    pages = [page(names[:-1]), page(names[-1:])]
    assert len(pages[0]) > sftp.MAX_PACKET_BYTES
    with client_of(respond, layout=">5xI") as client:
        assert client.names(b"") == names
