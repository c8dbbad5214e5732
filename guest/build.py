"""Build ``.guest/kernel`` and ``.guest/initrd`` from Debian packages.

The packages are unpacked, never installed, so the host's kernel is unaffected. The result is reused
until the sources change; run ``rm -r .guest`` to get a newer kernel.
"""

from __future__ import annotations

import fcntl
import hashlib
import lzma
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Sequence
from graphlib import TopologicalSorter
from pathlib import Path

from guest.archive import Archive

SOURCES = Path(__file__).resolve().parent
CHECKOUT = SOURCES.parent
BUILD_DIR = CHECKOUT / ".guest"
LOADS = CHECKOUT / "native/loads"
"""The sources of the program that the guest has in common with its host."""

READY = "NovaCron guest ready"
"""The line that the guest prints on its console once init is ready."""

APPEND = (
    "console=ttyS0 quiet cryptomgr.notests mitigations=off nokaslr noreplace-smp rodata=off "
    "initcall_blacklist=cubictcp_register,dev_map_init,bpf_rstat_kfunc_init,"
    "bpf_key_sig_kfuncs_init,trace_eval_init,tracer_init_tracefs,init_blk_tracer,"
    "init_kprobe_trace,crypto_kdf108_init,blake2s_mod_init,init_encrypted,slab_sysfs_init"
)
"""The tests' kernel command line, without self-tests, hardening, tracing and BTF parsing.

Those are slow under emulation.
"""

KERNEL_PACKAGE = "linux-image-cloud-amd64"
"""The metapackage that depends on the newest kernel for VMs."""

TOOLS = ("busybox-static", "qemu-guest-agent")

BOOT_MODULES = (
    "virtio_pci",
    "virtio_console",
    "virtio_blk",
    "virtio_balloon",
    "virtio_net",
    "evdev",
    "button",
)
"""Kernel modules that every guest loads at boot, along with their dependencies."""

MODULES = (*BOOT_MODULES, "isofs")
"""All modules in the initrd; isofs is for the cloud-init seed."""

UNPACK_PATTERN = r"/bin/busybox$|/sbin/qemu-ga$|/boot/vmlinuz-|/modules\.builtin$|\.ko(\.xz)?$"
"""The files to unpack from the packages. Debian 13 compresses its modules."""


class GuestError(Exception):
    """Building or running a test guest failed. The message gives the cause and remedy."""


def build(report: Callable[[str], None], folder: Path | None = None) -> tuple[Path, Path]:
    """Return the paths of the kernel and initrd in *folder* or ``.guest``, building them if needed."""
    folder = folder or BUILD_DIR
    kernel, initrd, stamp = folder / "kernel", folder / "initrd", folder / "built-from"
    fingerprint = _hash_sources()

    def is_built() -> bool:
        return (
            kernel.exists()
            and initrd.exists()
            and stamp.exists()
            and stamp.read_text() == fingerprint
        )

    if is_built():
        return kernel, initrd
    BUILD_DIR.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a concurrent build may finish first
        if is_built():
            return kernel, initrd
        packages = folder / "packages"
        if not _has_all_modules(packages):
            shutil.rmtree(packages, ignore_errors=True)
            _fetch_packages(packages, report)
        report("Building the guest")
        image = next((packages / "boot").glob("vmlinuz-*"))
        write_atomically(kernel, image.read_bytes())
        write_atomically(initrd, _build_initrd(packages))
        write_atomically(stamp, fingerprint.encode())
    return kernel, initrd


def _hash_sources() -> str:
    digest = hashlib.sha256()
    sources = [SOURCES / "archive.py", SOURCES / "build.py", *sorted(SOURCES.glob("*.[ch]"))]
    for path in [*sources, *sorted(LOADS.glob("*.[ch]")), *sorted((SOURCES / "root").rglob("*"))]:
        if path.is_file():
            digest.update(f"{path.relative_to(CHECKOUT)} {path.stat().st_mode}\n".encode())
            digest.update(path.read_bytes())
    return digest.hexdigest()


def write_atomically(path: Path, data: bytes) -> None:
    new = path.with_name(f"{path.name}.new")
    new.write_bytes(data)
    new.replace(path)


# ------------------------------------------------------------------------------ Debian's packages


def _has_all_modules(packages: Path) -> bool:
    """Return whether an earlier download contains every module that the guest needs."""
    try:
        module_dependencies(packages)
    except GuestError:
        return False
    return True


def _fetch_packages(folder: Path, report: Callable[[str], None]) -> None:
    """Download the packages and unpack the files that the guest needs into *folder*."""
    with tempfile.TemporaryDirectory(prefix="fetch-", dir=folder.parent) as name:
        new = Path(name)
        download_packages(new, lambda _: TOOLS, report)
        unpacked = new / "whole"
        unpacked.mkdir()
        for package in new.glob("*.deb"):
            _unpack_package(package, unpacked)
        needed = module_dependencies(unpacked)
        for module, path in module_files(unpacked).items():
            if module not in needed:
                path.unlink()
        unpacked.rename(folder)


def download_packages(
    folder: Path, choose: Callable[[list[str]], Sequence[str]], report: Callable[[str], None]
) -> None:
    """Download the kernel, and the packages that *choose* names when it is given apt's options."""
    if not shutil.which("apt-get") or not shutil.which("dpkg-deb"):
        raise GuestError("Building the guest requires Debian's apt-get and dpkg-deb.")
    try:
        _download(folder, [], choose([]), report)
    except GuestError:
        # The package lists are missing or stale. Updating a private copy needs no root.
        (folder / "lists/partial").mkdir(parents=True)
        own_lists = ["-o", f"Dir::State::Lists={folder}/lists", "-o", f"Dir::Cache={folder}"]
        run("apt-get", "-q", *own_lists, "update")
        _download(folder, own_lists, choose(own_lists), report)


def _download(
    folder: Path, apt_options: list[str], tools: Sequence[str], report: Callable[[str], None]
) -> None:
    shown = subprocess.run(
        ["apt-cache", *apt_options, "depends", "--important", KERNEL_PACKAGE],
        capture_output=True,
        text=True,
        env={**os.environ, "LC_ALL": "C"},
    ).stdout
    found = re.search(r"Depends: (linux-image-\d\S*)", shown)
    if found is None:
        raise GuestError(
            f"Package {KERNEL_PACKAGE} not found. Add Debian main for amd64 to apt's sources."
        )
    report(f"Fetching {found[1]} and {len(tools)} other packages")
    run("apt-get", "-q", *apt_options, "download", found[1], *tools, cwd=folder)


def _unpack_package(package: Path, folder: Path) -> None:
    with (
        subprocess.Popen(
            ["dpkg-deb", "--fsys-tarfile", str(package)], stdout=subprocess.PIPE
        ) as process,
        tarfile.open(fileobj=process.stdout, mode="r|") as files,
    ):
        for member in files:
            is_wanted = re.search(UNPACK_PATTERN, member.name) or member.name.endswith("/copyright")
            data = files.extractfile(member) if is_wanted and member.isfile() else None
            if data is not None:
                # Debian 13 has below /usr what Debian 12 has in /bin and /lib.
                path = folder / member.name.removeprefix("./").removeprefix("usr/")
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(data.read())
                path.chmod(member.mode)
    if process.returncode:
        raise GuestError(f"Cannot unpack {package.name}.")
    # The guest's own package names what it was made from.
    (folder / f"{package.stem}.control").write_text(run("dpkg-deb", "--field", str(package)))


def run(*command: str, cwd: Path | None = None, path: str = "") -> str:
    """Run a command and return its output. *path* is appended to ``PATH``."""
    environment = {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:{path}"}
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, env=environment)
    if done.returncode:
        raise GuestError(f"{' '.join(command)} failed:\n{done.stderr.strip() or done.stdout}")
    return done.stdout


# ------------------------------------------------------------------------------ the initrd


def _build_initrd(packages: Path) -> bytes:
    archive = Archive()
    archive.add_character_device("dev/console", 5, 1)
    for name in ("proc", "sys", "tmp", "run", "root", "seed", "mnt", "var"):
        archive.add_directory(name)
    archive.add_symlink("var/run", "/run")
    # Everything is in /bin and /lib, whichever paths a program was built for.
    archive.add_symlink("sbin", "bin")
    archive.add_symlink("lib64", "lib")
    archive.add_symlink("usr", ".")
    for path in sorted((SOURCES / "root").rglob("*")):
        if path.is_file():
            executable = os.access(path, os.X_OK)
            archive.add_file(
                str(path.relative_to(SOURCES / "root")), path.read_bytes(), executable=executable
            )

    found = {path.name: path for path in packages.rglob("*") if path.is_file()}
    add_modules(archive, packages)
    busybox, agent = found["busybox"], found["qemu-ga"]
    archive.add_file("bin/busybox", busybox.read_bytes(), executable=True)
    for name in run(str(busybox), "--list").split():
        if name != "busybox" and f"bin/{name}" not in archive:
            archive.add_symlink(f"bin/{name}", "busybox")
    archive.add_file("bin/qemu-ga", agent.read_bytes(), executable=True)
    for library in shared_libraries(agent):
        archive.add_file(f"lib/{library.name}", library.read_bytes(), executable=True)
    archive.add_file("bin/memory", compile_static(SOURCES / "memory.c"), executable=True)
    # Not in /bin, from whose files `memory fill` takes its data.
    for name in ("probe", "writer"):
        program = compile_static(*sorted(SOURCES.glob(f"{name}*.c")))
        archive.add_file(f"opt/{name}", program, executable=True)
    archive.add_file("opt/loads", compile_static(*sorted(LOADS.glob("*.c"))), executable=True)
    return archive.finish()


def add_modules(archive: Archive, packages: Path) -> None:
    """Add the kernel modules, modules.dep and the etc/modules load list to *archive*."""
    version = next((packages / "lib/modules").iterdir()).name
    files, needs = module_files(packages), module_dependencies(packages)
    for name in sorted(needs):
        archive.add_file(f"lib/modules/{version}/{name}.ko", strip_module(read_module(files[name])))
    archive.add_file(f"lib/modules/{version}/modules.dep", render_modules_dep(needs).encode())
    archive.add_file(
        "etc/modules", " ".join(name for name in BOOT_MODULES if name in needs).encode()
    )


def _module_name(file_name: str) -> str:
    """Return a module file's kernel name, with underscores for dashes."""
    return Path(file_name).name.partition(".")[0].replace("-", "_")


def module_files(packages: Path) -> dict[str, Path]:
    return {_module_name(path.name): path for path in packages.rglob("*.ko*") if path.is_file()}


def read_module(path: Path) -> bytes:
    data = path.read_bytes()
    return lzma.decompress(data) if path.suffix == ".xz" else data


def module_dependencies(packages: Path, wanted: Sequence[str] = MODULES) -> dict[str, list[str]]:
    """Map each required module to its direct dependencies, omitting built-in drivers."""
    files = module_files(packages)
    built_in = {
        _module_name(line)
        for listing in packages.glob("lib/modules/*/modules.builtin")
        for line in listing.read_text().split()
    }
    needs: dict[str, list[str]] = {}
    pending = [name for name in wanted if name not in built_in]
    while pending:
        name = pending.pop()
        if name in needs:
            continue
        if name not in files:
            raise GuestError(
                f"The guest needs the driver {name}, which {KERNEL_PACKAGE} has neither built in nor as "
                "a module. Build the guest on Debian 12 or 13."
            )
        depends = re.search(rb"\0depends=([^\0]+)", read_module(files[name]))
        needs[name] = [*map(_module_name, depends[1].decode().split(","))] if depends else []
        pending += needs[name]
    return needs


def strip_module(module: bytes) -> bytes:
    """Strip a module's signature and BTF, which take an emulated guest a second to read."""
    with tempfile.TemporaryDirectory(prefix="module-", dir=BUILD_DIR) as folder:
        path = Path(folder, "module.ko")
        path.write_bytes(module)
        run("objcopy", "--strip-debug", "--remove-section=.BTF", str(path))
        return path.read_bytes()


def render_modules_dep(needs: dict[str, list[str]]) -> str:
    """Render modules.dep: each module, then all its dependencies in reverse load order."""
    order = [*TopologicalSorter(needs).static_order()]
    all_needs: dict[str, set[str]] = {}
    lines = []
    for name in order:
        all_needs[name] = {*needs[name]}.union(*(all_needs[other] for other in needs[name]))
        others = sorted(all_needs[name], key=order.index, reverse=True)
        lines.append(f"{name}.ko:{''.join(f' {other}.ko' for other in others)}\n")
    return "".join(lines)


def shared_libraries(program: Path) -> Iterator[Path]:
    """Yield the shared libraries of *program*. QEMU installs those of the guest agent."""
    for line in run("ldd", str(program)).splitlines():
        if "not found" in line:
            raise GuestError(
                f"The guest agent needs {line.split()[0]}, which comes with QEMU. "
                "Install the package qemu-system-x86."
            )
        if path := re.search(r"(/\S+) \(0x", line):
            yield Path(path[1])


def compile_static(*sources: Path, flags: Sequence[str] = ()) -> bytes:
    compiler = os.environ.get("CC", "cc")
    if not shutil.which(compiler):
        raise GuestError(f"C compiler {compiler} not found. Install the package gcc.")
    with tempfile.TemporaryDirectory(prefix="compile-", dir=BUILD_DIR) as folder:
        program = Path(folder, "program")
        run(compiler, "-O2", "-static", "-s", *flags, "-o", str(program), *map(str, sources))
        return program.read_bytes()
