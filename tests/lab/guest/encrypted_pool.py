"""The steps of the guide to an encrypted pool put its directory on dm-crypt."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.host import manual

DEVICE, POOL = "/dev/nvme1n1", Path("/srv/vault")
MARK = b"Z" * 64
# The usual derivation of the key takes seconds and a gigabyte, which the guest lacks.
CHEAP_FORMAT = "luksFormat --pbkdf pbkdf2 --pbkdf-force-iterations 1000"


def test_the_device_below_the_pool_shows_nothing_of_a_disk(tmp_path: Path) -> None:
    def run(line: str) -> str:
        done = subprocess.run(
            line, shell=True, cwd=tmp_path, input="a passphrase\n", capture_output=True, text=True
        )
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    run("modprobe -a loop dm_crypt xts ext4 && truncate -s 64M device")
    device = run("losetup --find --show device")
    try:
        for line in manual.sections(page="docs/guide/encrypted-pool.md")["1. Encrypt the device"]:
            if not line.startswith(("sudo apt", "sudo systemctl", "sudo chown")):
                line = line.replace("sudo ", "").replace(DEVICE, device)
                run(line.replace("luksFormat", CHEAP_FORMAT))
        disk = POOL / "disk.qcow2"
        run(f"qemu-img create -f qcow2 {disk} 8M && qemu-io -n -c 'write -P {MARK[0]} 0 1M' {disk}")
        run(f"umount {POOL} && cryptsetup close vault")
        assert MARK not in Path(device).read_bytes()

        run(f"dd if=/dev/zero of={device} bs=1M count=16 conv=fsync")
        run(f"cryptsetup -q luksHeaderRestore {device} --header-backup-file vault.header")
        run(f"cryptsetup open {device} vault && mount {POOL}")
        assert MARK in disk.read_bytes()
    finally:
        run(f"umount {POOL}; cryptsetup close vault; losetup --detach {device}")
