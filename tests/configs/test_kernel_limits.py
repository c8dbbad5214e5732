"""The limits of the kernel that the package raises."""

import configparser
from pathlib import Path

CONFIGS = Path(__file__).parents[2] / "configs"
AIO_EVENTS_PER_QEMU = 1024


def test_the_package_leaves_room_for_native_aio_in_a_thousand_vms():
    installed = dict(map(str.split, (CONFIGS / "debian/novacron.install").read_text().splitlines()))
    [file] = [name for name, place in installed.items() if place == "usr/lib/sysctl.d"]
    limits = configparser.ConfigParser()
    limits.read_string("[limits]\n" + (CONFIGS / file).read_text())
    assert limits.getint("limits", "fs.aio-max-nr") >= 1000 * AIO_EVENTS_PER_QEMU
