"""Ctrl-C ends a command with status 130 and no traceback, at whatever moment it comes."""

import subprocess
import sys

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers

COMMAND = """
import http.client, signal, sys, threading, time
from unittest import mock
from novacron.cli import main

def ctrl_c(*arguments, **options):
    signal.raise_signal(signal.SIGINT)

def drop(finalizer):
    type("Dropped", (), {{"__del__": finalizer}})()

def wait_after(finalizer, seconds):
    getresponse = http.client.HTTPConnection.getresponse
    def respond(connection):
        drop(finalizer)
        time.sleep(seconds)
        return getresponse(connection)
    return mock.patch.object(http.client.HTTPConnection, "getresponse", respond)

def stall_first_thread_start():
    start, stalls = threading.Timer.start, [60]
    def start_and_stall(timer):
        start(timer)
        if stalls:
            time.sleep(stalls.pop())
    return mock.patch.object(threading.Timer, "start", start_and_stall)

with {moment}:
    sys.exit(main())
"""

MOMENTS = {
    "while the arguments are parsed": 'mock.patch("argparse.ArgumentParser.parse_args", ctrl_c)',
    "in the constructor of a response": 'mock.patch("socket.socket.makefile", ctrl_c)',
    "in a finalizer": "wait_after(ctrl_c, seconds=60)",
    "in a finalizer on a busy host": "wait_after(ctrl_c, seconds=60), stall_first_thread_start()",
}


def list_sources(
    node: DataDirectory, rest: Answers, moment: str
) -> subprocess.CompletedProcess[str]:
    rest.by_path["/api/v1/sources"] = (200, {"sources": []})
    # Before Python 3.13, only the development mode shows the errors of a stream's finalizer.
    python = [sys.executable, "-X", "dev", "-W", "ignore", "-c", COMMAND.format(moment=moment)]
    arguments = ["--data-dir", str(node.root), "source", "list"]
    return subprocess.run([*python, *arguments], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("moment", MOMENTS)
def test_ctrl_c_ends_the_command_quietly(node: DataDirectory, rest: Answers, moment: str) -> None:
    result = list_sources(node, rest, MOMENTS[moment])
    assert (result.returncode, result.stderr) == (130, "")


@pytest.mark.parametrize(
    ("fault", "error"), [("1 / 0", "ZeroDivisionError"), ("None.close()", "AttributeError")]
)
def test_other_errors_of_a_finalizer_are_still_shown(
    node: DataDirectory, rest: Answers, fault: str, error: str
) -> None:
    result = list_sources(node, rest, f"wait_after(lambda self: {fault}, seconds=0)")
    assert result.returncode == 0
    assert error in result.stderr
