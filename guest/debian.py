"""Build ``.guest/debian.qcow2``, a Debian image with cloud-init like the official ones.

The image boots through GRUB on BIOS, runs an SSH server and the guest agent, and grows its file
system to fill the disk. The build needs no loop device or mount; only ``mmdebstrap`` needs root.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import shutil
import struct
import tempfile
from collections.abc import Callable
from pathlib import Path

from guest.archive import Archive
from guest.build import APPEND, BUILD_DIR, GuestError, add_modules, build, run

IMAGE = BUILD_DIR / "debian.qcow2"
USER = "debian"

PACKAGES = (
    *("cloud-init", "cloud-guest-utils", "e2fsprogs", "fdisk"),  # the last three: for resizing
    *("systemd-sysv", "udev", "dbus", "sudo", "openssh-server", "qemu-guest-agent"),
    *("iproute2", "ifupdown", "isc-dhcp-client"),
)
EXCLUDED_PATHS = ("/usr/share/man/*", "/usr/share/locale/*", "/usr/share/doc/*")

SECTOR_BYTES = 512
PARTITION_START_SECTOR = 2048
"""GRUB occupies the sectors before the partition."""
DISK_BYTES = 1024**3

# Under emulation on a busy host, udev exceeds systemd's 90 s device timeout.
GRUB_CONFIG = f"""\
linux /boot/vmlinuz root=/dev/vda1 rw {APPEND} systemd.default_device_timeout_sec=1800 \
systemd.default_timeout_start_sec=1800
initrd /boot/initrd
boot
"""

INIT = """\
#!/bin/busybox sh
# Debian's own initramfs would probe for disks for half a minute under emulation.
/bin/busybox mount -t devtmpfs dev /dev
/bin/busybox modprobe -a $(/bin/busybox cat /etc/modules) isofs
/bin/busybox mount -t ext4 /dev/vda1 /root
/bin/busybox mount --move /dev /root/dev
exec /bin/busybox switch_root /root /sbin/init
"""

FILES = {
    "etc/fstab": "/dev/vda1 / ext4 errors=remount-ro 0 1\n",
    "etc/network/interfaces": "auto lo\niface lo inet loopback\nsource /etc/network/interfaces.d/*\n",
    "etc/cloud/cloud.cfg.d/90_seed.cfg": (
        "datasource_list: [NoCloud, None]\nlocale: false\nssh_genkeytypes: [ed25519]\n"
    ),
}


def build_debian(report: Callable[[str], None]) -> Path:
    """Return the path of the Debian image, building it if needed."""
    fingerprint = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()
    stamp = BUILD_DIR / "debian-built-from"
    kernel, _ = build(report)
    with (BUILD_DIR / "debian-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if IMAGE.exists() and stamp.exists() and stamp.read_text() == fingerprint:
            return IMAGE
        if not shutil.which("mmdebstrap") or os.geteuid() != 0:
            raise GuestError(
                "Building the image requires root and mmdebstrap: apt install mmdebstrap."
            )
        with tempfile.TemporaryDirectory(prefix="debian-", dir=BUILD_DIR) as folder:
            _build_image(Path(folder), kernel, report)
        stamp.write_text(fingerprint)
    return IMAGE


def _build_image(folder: Path, kernel: Path, report: Callable[[str], None]) -> None:
    first_sectors = _build_boot_sectors(folder)  # first: it fails in seconds, not after minutes
    report("Installing Debian into a directory (takes a few minutes)")
    root = folder / "root"
    run(
        "mmdebstrap",
        "--variant=minbase",
        f"--include={','.join(PACKAGES)}",
        *(f"--dpkgopt=path-exclude={path}" for path in EXCLUDED_PATHS),
        _host_debian_suite(),
        str(root),
    )
    for name, text in FILES.items():
        (root / name).write_text(text)
    (root / "etc/hostname").unlink(missing_ok=True)
    (root / "boot/grub").mkdir(parents=True)
    (root / "boot/grub/grub.cfg").write_text(GRUB_CONFIG)
    shutil.copyfile(kernel, root / "boot/vmlinuz")
    (root / "boot/initrd").write_bytes(_build_initrd())

    report("Creating the image")
    disk = folder / "disk"
    with disk.open("wb") as file:
        file.truncate(DISK_BYTES)
    kib = (DISK_BYTES - PARTITION_START_SECTOR * SECTOR_BYTES) // 1024
    options = f"offset={PARTITION_START_SECTOR * SECTOR_BYTES}"
    make = ("mke2fs", "-q", "-t", "ext4", "-d", str(root), "-E", options, str(disk), f"{kib}k")
    run(*make, path="/usr/sbin:/sbin")
    with disk.open("r+b") as file:
        file.write(first_sectors)
    image = folder / "image"
    run("qemu-img", "convert", "-c", "-O", "qcow2", str(disk), str(image))
    image.replace(IMAGE)


def _host_debian_suite() -> str:
    found = re.search(r"^VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text(), re.MULTILINE)
    return found[1] if found else "stable"


def _build_initrd() -> bytes:
    archive = Archive()
    archive.add_character_device("dev/console", 5, 1)
    archive.add_directory("root")
    packages = BUILD_DIR / "packages"
    add_modules(archive, packages)
    busybox = next(path for path in packages.rglob("busybox") if path.is_file())
    archive.add_file("bin/busybox", busybox.read_bytes(), executable=True)
    archive.add_file("init", INIT.encode(), executable=True)
    return archive.finish()


def _build_boot_sectors(folder: Path) -> bytes:
    """Build the MBR and GRUB core image. Replaces grub-install, which needs a device."""
    grub = folder / "grub"
    grub.mkdir()
    # grub-mkimage links against libdevmapper, which a minimal Debian 13 lacks.
    run("apt-get", "-q", "download", "grub-pc-bin", "grub-common", "libdevmapper1.02.1", cwd=grub)
    for package in grub.glob("*.deb"):
        run("dpkg-deb", "-x", str(package), str(grub))
    modules, core = grub / "usr/lib/grub/i386-pc", grub / "core.img"
    make = (
        "env",
        f"LD_LIBRARY_PATH={grub}/usr/lib/x86_64-linux-gnu:{grub}/lib/x86_64-linux-gnu",
        str(grub / "usr/bin/grub-mkimage"),
        "-O",
        "i386-pc",
        "-d",
        str(modules),
        "-o",
        str(core),
    )
    needed = ("biosdisk", "part_msdos", "ext2", "linux", "normal", "configfile")
    run(*make, "-p", "(hd0,msdos1)/boot/grub", *needed)
    # The boot sector loads the core image from the next sector.
    boot = (modules / "boot.img").read_bytes()[:440]
    sectors = (DISK_BYTES // SECTOR_BYTES) - PARTITION_START_SECTOR
    partition = struct.pack(
        "<B3sB3sII", 0x80, b"\xfe\xff\xff", 0x83, b"\xfe\xff\xff", PARTITION_START_SECTOR, sectors
    )
    table = struct.pack("<IH", 0x4E6F7661, 0) + partition.ljust(64, b"\0") + b"\x55\xaa"
    found = boot + table + core.read_bytes()
    if len(found) > PARTITION_START_SECTOR * SECTOR_BYTES:
        raise GuestError("GRUB does not fit before the file system.")
    return found
