"""A console log is rewritten while QEMU appends to it."""

import os
import threading

import pytest

from novacron.vm.qemu import console_log


def test_prepending_loses_and_repeats_nothing_that_is_appended_meanwhile(tmp_path):
    path, written, done = tmp_path / "console.log", [], threading.Event()

    def append(log):
        while not done.is_set() and len(written) < 100_000:
            written.append(b"%d\n" % len(written))
            log.write(written[-1])

    parts = [b"part %d\n" % number * 1000 for number in range(20)]
    with path.open("ab", buffering=0) as log:
        qemu = threading.Thread(target=append, args=(log,))
        qemu.start()
        try:
            for number in reversed(range(len(parts))):
                for _ in range(2):
                    console_log.prepend(tmp_path, parts[number], f"{number:02}")
        finally:
            done.set()
            qemu.join()
    assert path.read_bytes() == b"".join(parts + written)


def test_nothing_is_put_in_front_of_a_log_that_was_trimmed(tmp_path, monkeypatch):
    monkeypatch.setattr(console_log, "RETAINED_BYTES", 4)
    path = tmp_path / "console.log"
    path.write_bytes(b"123456789")
    console_log.trim(path)
    console_log.prepend(tmp_path, b"0", "key")
    assert console_log.tail(tmp_path, 100) == b"6789"


@pytest.mark.parametrize("replace", [os.mkfifo, lambda path: path.symlink_to("other")])
def test_only_a_regular_file_is_a_log(tmp_path, replace):
    (tmp_path / "other").write_text("not the console")
    replace(tmp_path / "console.log")
    with pytest.raises(OSError, match=r"console\.log"):
        console_log.tail(tmp_path, 100)
    with pytest.raises(OSError, match=r"console\.log"):
        console_log.prepend(tmp_path, b"earlier", "key")
    assert (tmp_path / "other").read_text() == "not the console"
