"""Process descriptors and files in memory, also on a Python that was built without them."""

import os
import re
import select
import signal
import subprocess

import pytest

from novacron.system.system_calls import (
    copy_file_range,
    memfd_create,
    pidfd_open,
    pidfd_send_signal,
)
from tests.architecture.tree import ROOT, mentions, python_files


@pytest.fixture(params=["as built", "without them"])
def either_python(request, monkeypatch):
    if request.param == "without them":
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "copy_file_range", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_a_process_is_signalled_and_awaited_through_its_descriptor(either_python):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = pidfd_open(process.pid)
        assert not os.get_inheritable(descriptor)
        assert select.select([descriptor], [], [], 0)[0] == []
        pidfd_send_signal(descriptor, signal.SIGTERM)
        assert select.select([descriptor], [], [], 60)[0] == [descriptor]
    assert process.returncode == -signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(descriptor, signal.SIGTERM)
    os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        pidfd_open(process.pid)


def test_a_memfd_holds_data_and_is_not_inherited(either_python):
    with open(memfd_create("key"), "r+b", buffering=0) as file:
        file.write(b"secret")
        assert os.pread(file.fileno(), 10, 0) == b"secret"
        assert os.readlink(f"/proc/self/fd/{file.fileno()}") == "/memfd:key (deleted)"
        assert not os.get_inheritable(file.fileno())


def test_a_range_is_copied_to_the_same_offset(either_python, tmp_path):
    with open(tmp_path / "a", "w+b", 0) as source, open(tmp_path / "b", "w+b", 0) as target:
        source.write(b"0123456789")
        assert copy_file_range(source.fileno(), target.fileno(), 3, 4) == 3
        assert target.read() == b"\0\0\0\0" + b"456"


def test_only_system_calls_uses_names_that_some_python_builds_lack():
    optional = re.compile(
        r"\b(os|signal)\.(pidfd_|memfd_|MFD_|copy_file_range)|socket\.TCP_NOTSENT_LOWAT"
    )
    words = (".pidfd_", ".memfd_", ".MFD_", ".copy_file_range", ".TCP_NOTSENT_LOWAT")
    users = [
        path.name
        for path in python_files()
        if mentions(source := (ROOT / path).read_text(), words) and optional.search(source)
    ]
    assert users == ["system_calls.py"]
