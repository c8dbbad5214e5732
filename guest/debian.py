"""Build ``.guest/debian.qcow2``, a Debian image with cloud-init like the official ones.

The image boots through GRUB on BIOS, runs an SSH server and the guest agent, and grows its file
system to fill the disk. The build needs no loop device or mount; only ``mmdebstrap`` needs root.
"""

from __future__ import annotations

import fcntl
import hashlib
import lzma
import os
import re
import shutil
import struct
import tempfile
from collections.abc import Callable
from pathlib import Path

from guest.archive import Archive
from guest.build import APPEND, BOOT_MODULES, BUILD_DIR, GuestError, build, run

IMAGE = BUILD_DIR / "debian.qcow2"
USER = "debian"

PACKAGES = (
    *("cloud-init", "cloud-guest-utils", "e2fsprogs", "fdisk"),  # the last three: for resizing
    *("systemd-sysv", "udev", "dbus", "sudo", "openssh-server", "qemu-guest-agent"),
    *("iproute2", "ifupdown", "isc-dhcp-client"),
)
EXCLUDED_PATHS = ("/usr/share/man/*", "/usr/share/locale/*", "/usr/share/doc/*")

KERNEL_PACKAGE = "linux-image-amd64"
"""The cloud kernel has no drivers for the hardware of other hypervisors."""
MODULES = (
    *BOOT_MODULES,
    *("crc32c_generic", "ext4", "isofs", "sd_mod", "sr_mod", "ahci", "virtio_scsi", "e1000e"),
)

SECTOR_BYTES = 512
PARTITION_START_SECTOR = 2048
"""GRUB occupies the sectors before the partition."""
DISK_BYTES = 1024**3

# Under emulation on a busy host, udev exceeds systemd's 90 s device timeout.
GRUB_CONFIG = f"""\
linux /boot/vmlinuz root=LABEL=root rw {APPEND} systemd.default_device_timeout_sec=1800 \
systemd.default_timeout_start_sec=1800
initrd /boot/initrd
boot
"""

INIT = """\
#!/bin/busybox sh
# Debian's own initramfs would probe for disks for half a minute under emulation.
/bin/busybox mount -t devtmpfs dev /dev
for module in /modules/*; do /bin/busybox insmod $module 2>/dev/null; done
until /bin/busybox mount -t ext4 /dev/[sv]d?1 /root; do /bin/busybox sleep 1; done
/bin/busybox mount --move /dev /root/dev
exec /bin/busybox switch_root /root /sbin/init
"""

FILES = {
    "etc/fstab": "LABEL=root / ext4 errors=remount-ro 0 1\n",
    "etc/network/interfaces": "auto lo\niface lo inet loopback\nsource /etc/network/interfaces.d/*\n",
    "etc/cloud/cloud.cfg.d/90_seed.cfg": (
        "datasource_list: [NoCloud, None]\nlocale: false\nssh_genkeytypes: [ed25519]\n"
    ),
}


def build_debian(report: Callable[[str], None]) -> Path:
    """Return the path of the Debian image, building it if needed."""
    fingerprint = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()
    stamp = BUILD_DIR / "debian-built-from"
    build(report)  # for its busybox
    with (BUILD_DIR / "debian-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if IMAGE.exists() and stamp.exists() and stamp.read_text() == fingerprint:
            return IMAGE
        if not shutil.which("mmdebstrap") or os.geteuid() != 0:
            raise GuestError(
                "Building the image requires root and mmdebstrap: apt install mmdebstrap."
            )
        with tempfile.TemporaryDirectory(prefix="debian-", dir=BUILD_DIR) as folder:
            _build_image(Path(folder), report)
        stamp.write_text(fingerprint)
    return IMAGE


def _build_image(folder: Path, report: Callable[[str], None]) -> None:
    first_sectors = _build_boot_sectors(folder)  # first: it fails in seconds, not after minutes
    kernel = _fetch_kernel(folder / "kernel")
    initrd = _build_initrd(kernel)
    report("Installing Debian into a directory (takes a few minutes)")
    root = folder / "root"
    run(
        "mmdebstrap",
        "--variant=minbase",
        f"--include={','.join(PACKAGES)}",
        *(f"--dpkgopt=path-exclude={path}" for path in EXCLUDED_PATHS),
        host_debian_suite(),
        str(root),
    )
    for name, text in FILES.items():
        (root / name).write_text(text)
    (root / "etc/hostname").unlink(missing_ok=True)
    (root / "boot/grub").mkdir(parents=True)
    (root / "boot/grub/grub.cfg").write_text(GRUB_CONFIG)
    shutil.copyfile(next(kernel.glob("boot/vmlinuz-*")), root / "boot/vmlinuz")
    (root / "boot/initrd").write_bytes(initrd)

    report("Creating the image")
    disk = folder / "disk"
    with disk.open("wb") as file:
        file.truncate(DISK_BYTES)
    kib = (DISK_BYTES - PARTITION_START_SECTOR * SECTOR_BYTES) // 1024
    options = f"offset={PARTITION_START_SECTOR * SECTOR_BYTES}"
    make = (
        "mke2fs",
        "-q",
        "-text4",
        "-Lroot",
        "-d",
        str(root),
        "-E",
        options,
        str(disk),
        f"{kib}k",
    )
    run(*make, path="/usr/sbin:/sbin")
    with disk.open("r+b") as file:
        file.write(first_sectors)
    image = folder / "image"
    run("qemu-img", "convert", "-c", "-O", "qcow2", str(disk), str(image))
    image.replace(IMAGE)


def host_debian_suite() -> str:
    found = re.search(r"^VERSION_CODENAME=(\w+)", Path("/etc/os-release").read_text(), re.MULTILINE)
    return found[1] if found else "stable"


def _fetch_kernel(folder: Path) -> Path:
    folder.mkdir()
    depends = run("apt-cache", "depends", "--important", KERNEL_PACKAGE)
    run("apt-get", "-q", "download", *re.findall(r"linux-image-\d\S*", depends), cwd=folder)
    run("dpkg-deb", "-x", str(next(folder.glob("*.deb"))), str(folder))
    return folder


def _read_modules(kernel: Path) -> list[bytes]:
    """Return the modules that are not built in, each after those that it depends on."""
    files = {path.name.split(".")[0].replace("-", "_"): path for path in kernel.rglob("*.ko*")}
    modules: dict[str, bytes] = {}

    def add(name: str) -> None:
        if name in modules or name not in files:
            return
        data = files[name].read_bytes()
        data = lzma.decompress(data) if files[name].suffix == ".xz" else data
        for listed in re.findall(rb"\0(?:depends=|softdep=pre:)([^\0]+)", data):
            for other in re.findall(r"\w+", listed.decode().replace("-", "_")):
                add(other)
                add(f"{other}_generic")  # a checksum is named by its algorithm
        modules[name] = data

    for name in MODULES:
        add(name)
    return [*modules.values()]


def _build_initrd(kernel: Path) -> bytes:
    archive = Archive()
    archive.add_character_device("dev/console", 5, 1)
    archive.add_directory("root")
    packages = BUILD_DIR / "packages"
    for number, module in enumerate(_read_modules(kernel)):
        archive.add_file(f"modules/{number:03}.ko", module)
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
