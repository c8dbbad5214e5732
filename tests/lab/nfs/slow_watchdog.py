"""Runs in a lab host, and has its i6300esb count in the seconds of the host's slow clock.

QEMU counts in real seconds, so the device would reset the host several times earlier than its
driver says, and hide a successor that does not wait long enough. This keeps multiplying the
driver's timeout by the factor in its argument. It never feeds the device.
"""

from __future__ import annotations

import mmap
import sys
import time
from pathlib import Path

DRIVER = Path("/sys/bus/pci/drivers/i6300ESB timer")
TIMEOUT = Path("/sys/class/watchdog/watchdog0/timeout")
FIRST_STAGE, SECOND_STAGE, UNLOCK = 0, 1, 3
TICKS_PER_SECOND = 512
"""Of the timeout, in each of the two stages."""


def main(factor: float) -> None:
    [memory] = DRIVER.glob("*/resource0")
    with memory.open("r+b") as file:
        registers = memoryview(mmap.mmap(file.fileno(), 0)).cast("I")
    while True:
        ticks = round(int(TIMEOUT.read_text()) * TICKS_PER_SECOND * factor)
        for stage in FIRST_STAGE, SECOND_STAGE:
            registers[UNLOCK] = 0x80
            registers[UNLOCK] = 0x86
            registers[stage] = ticks
        time.sleep(0.2)


if __name__ == "__main__":
    main(float(sys.argv[1]))
