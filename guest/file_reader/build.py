"""Build the file reader's kernel and initrd into ``.guest/file-reader``."""

from __future__ import annotations

import fcntl
import hashlib
from collections.abc import Callable
from pathlib import Path

from guest.archive import Archive
from guest.build import BUILD_DIR, compile_static, write_atomically
from guest.file_reader.debian_files import DebianFiles, fetch

SOURCES = Path(__file__).resolve().parent
PACKAGES = ("busybox-static", "lvm2", "ntfs-3g")
PROGRAMS = ("busybox", "lvm", "ntfs-3g")
MODULES = (
    *("virtio_pci", "virtio_console", "virtio_blk"),
    *("ext4", "xfs", "btrfs", "fuse", "vfat", "exfat", "nls_cp437", "nls_ascii", "nls_utf8"),
    *("dm_mod", "dm_thin_pool", "dm_snapshot", "dm_mirror", "dm_raid", "raid0", "raid1", "raid10"),
    *("dm_cache", "dm_cache_smq", "dm_writecache"),
)
CHECKSUM_MODULES = ("crc32c_generic", "xxhash_generic", "blake2b_generic")
"""What a file system may ask for. Other kernels have them built in, or under other names."""
_FLAGS = ("-std=gnu2x", "-D_GNU_SOURCE", "-Wall", "-Wextra", "-Werror", "-pthread")


def build(report: Callable[[str], None], folder: Path | None = None) -> tuple[Path, Path]:
    """Return the paths of the kernel and initrd, building them if their sources have changed."""
    folder = folder or BUILD_DIR / "file-reader"
    kernel, initrd, stamp = folder / "kernel", folder / "initrd", folder / "built-from"
    fingerprint = _hash_sources()
    BUILD_DIR.mkdir(exist_ok=True)
    folder.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if all(map(Path.exists, (kernel, initrd, stamp))) and stamp.read_text() == fingerprint:
            return kernel, initrd
        fetch(folder / "packages", PACKAGES, report)
        report("Building the file reader")
        files = DebianFiles(folder / "packages")
        archive = base_archive(files)
        program = compile_static(*sorted(SOURCES.glob("*.c")), flags=_FLAGS)
        archive.add_file("init", program, executable=True)
        archive.add_symlink("bin/modprobe", "busybox")
        write_atomically(kernel, files.kernel.read_bytes())
        write_atomically(initrd, archive.finish())
        write_atomically(stamp, fingerprint.encode())
    return kernel, initrd


def base_archive(files: DebianFiles) -> Archive:
    """Return an initrd that can mount all that the reader can, and still lacks its first process."""
    archive = Archive()
    archive.add_character_device("dev/console", 5, 1)
    for name in ("proc", "sys", "tmp", "run/lock"):
        archive.add_directory(name)
    archive.add_file("etc/lvm/lvm.conf", (SOURCES / "lvm.conf").read_bytes())
    files.add_programs(archive, PROGRAMS)
    files.add_modules(archive, MODULES, CHECKSUM_MODULES)
    return archive


def _hash_sources() -> str:
    shared = (SOURCES.parent / name for name in ("archive.py", "build.py"))
    digest = hashlib.sha256()
    for path in (*shared, *sorted(filter(Path.is_file, SOURCES.iterdir()))):
        digest.update(path.name.encode() + path.read_bytes())
    return digest.hexdigest()
