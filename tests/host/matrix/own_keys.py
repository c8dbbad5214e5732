"""The EFI disks of a guest that trusts only its own Secure Boot key, for which OVMF's sample stands."""

from __future__ import annotations

import shutil
from pathlib import Path

from guest.signed_boot import fetch_boot_loaders
from tests.host.builds import run

VARIABLES = Path("/usr/share/OVMF/OVMF_VARS_4M.snakeoil.fd")
REFUSAL = "Access Denied"
"""What the firmware prints for a loader that no enrolled key has signed."""
_KEY = Path("/usr/share/ovmf/PkKek-1-snakeoil.key")
_GRUB_CONFIG = "search --label root --set\nconfigfile /boot/grub/grub.cfg\n"


def make_loader_disks(directory: Path) -> list[Path]:
    """Two disks with Debian's shim: as Microsoft has signed it, and with only the own signature."""
    shim, grub = fetch_boot_loaders()
    key, own = directory / "own.key", Path(shutil.copy(shim, directory / "own.efi"))
    run("openssl", "pkey", "-in", _KEY, "-passin", "pass:snakeoil", "-out", key)
    while "No signature table" not in run("sbverify", "--list", own):
        run("sbattach", "--remove", own)
    run("sbsign", "--key", key, "--cert", _KEY.with_suffix(".pem"), "--output", own, own)
    (config := directory / "grub.cfg").write_text(_GRUB_CONFIG)
    disks = [directory / "microsoft.raw", directory / "own.raw"]
    for disk, loader in zip(disks, (shim, own), strict=True):
        run("mformat", "-C", "-i", disk, "-T", "32768", "-h", "16", "-s", "32", "::")
        run("mmd", "-i", disk, "::EFI", "::EFI/BOOT", "::EFI/debian")
        files = {loader: "BOOT/BOOTX64.EFI", grub: "BOOT/grubx64.efi", config: "debian/grub.cfg"}
        for file, name in files.items():
            run("mcopy", "-i", disk, file, f"::EFI/{name}")
        # Without mformat's partition entry, the guest's initrd finds only its root partition.
        with disk.open("r+b") as image:
            image.seek(446)
            image.write(bytes(16))
    return disks
