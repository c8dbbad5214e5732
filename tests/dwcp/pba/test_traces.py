"""Traces are known by their content, however they were saved."""

from __future__ import annotations

import pytest

from novacron.dwcp.pba.traces import read_traces

# Each is 1.2, 0.6 and 0 Mbit/s.
TEXTS = {
    "value-unit": 'Value,Unit\n1.2,Mbits/sec,,,\n,\n"600";"Kbits/sec"\nthe,end\n0,bits/sec',
    "time-rate": "0.1\t1.0\n0.6\t1.4\n\n1.5 0.6\n9.0\t0\n",
    "multivariate": "".join(f"{rate},9,0,-77,-16,1,0.5,2100\n" for rate in (1.2, 0.6, 0)),
    "mahimahi": "5\n" * 100 + "1500\n" * 50 + "3001\n",
    "g-nettrack": "Timestamp,DL_bitrate,State\na,1200,D\na,1200,D\nb,0,I\nc,600,D\nd,-,D\ne,0,D\n",
    "iperf3": """[ ID] Interval           Transfer     Bandwidth
[  4]   0.00-1.00   sec   146 KBytes  1.20 Mbits/sec
[  4]   1.00-2.00   sec  73.2 KBytes   600 Kbits/sec
[  4]   2.00-3.00   sec  0.00 Bytes  0.00 bits/sec
[  4]   0.00-3.00   sec   220 KBytes   600 Kbits/sec  sender
""",
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_each_format_gives_bytes_a_second(tmp_path, encoding):
    for number, content in enumerate([*TEXTS.values(), "# Sources\n"]):
        (tmp_path / str(number)).write_text(content, encoding, newline="\r\n")
    found = {trace.format: trace.rates.tolist() for trace in read_traces(tmp_path)}
    assert found == dict.fromkeys(TEXTS, pytest.approx([150e3, 75e3, 0]))


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff\x00\x80",
        b"7",
        b"Timestamp,DL_bitrate",
        b"".join(b"%d %d\n" % (n, n) for n in range(50)),
    ],
)
def test_a_file_without_a_trace_gets_the_list_of_formats(tmp_path, content):
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(ValueError, match=r"no bandwidth trace.*iperf3"):
        read_traces(tmp_path / "file")
