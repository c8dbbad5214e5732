"""Disks of terabytes with little data, which no test can read as a whole."""

import json

import trio

from novacron.units import GIB

TIB = 1024 * GIB


class Reference:
    """A flat qcow2 file that gets the same writes as the disk under test."""

    def __init__(self, path):
        self._path = path
        self._commands = []

    def note(self, *commands):
        self._commands += commands

    async def assert_equals(self, blockdev):
        disk = "json:" + json.dumps(blockdev)
        info = await _run("qemu-img", "info", "-U", "--output=json", disk)
        await _run(
            "qemu-img", "create", "-f", "qcow2", self._path, str(json.loads(info)["virtual-size"])
        )
        await qemu_io(self._path, *self._commands)
        assert await _run("qemu-img", "compare", "-U", self._path, disk) == "Images are identical."


async def qemu_io(disk, *commands):
    disk = "json:" + json.dumps(disk) if isinstance(disk, dict) else disk
    options = [word for command in commands for word in ("-c", command)]
    said = await _run("qemu-io", "-t", "unsafe", "-d", "unmap", *options, "-c", "flush", disk)
    assert "fail" not in said, said


async def _run(*command):
    done = await trio.run_process(command, capture_stdout=True, check=False)
    return done.stdout.decode().strip()
