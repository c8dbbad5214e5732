"""What hosts are made from: a Debian root, the package, the wheel. All are cached in `.lab/host`.

Only this module reaches the package registries.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.architecture.tree import files
from tests.host import manual
from tests.host.manual import CHECKOUT

CACHE = CHECKOUT / ".lab/host"
BASE_PACKAGES = ("systemd-sysv", "dbus", "sudo", "python3", "openssh-client", "man-db")
CEPH_PACKAGES = ("python3-rados", "python3-rbd", "qemu-block-extra")
DOWNLOADED_PACKAGES = (
    *("etcd-server", "python3-venv", "needrestart", "nginx", "ovmf"),
    *CEPH_PACKAGES,
)
"""Left in apt's cache, so that a host without a network can install them."""
PACKAGED = (
    "README.md",
    "configs",
    "docs",
    "native",
    "novacron",
    "pyproject.toml",
    "requirements-manual.lock",
    "requirements.lock",
    "setup.py",
    "tools/manual",
)
PREVIOUS_RELEASE = "290191266"
CA_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"


def this_suite() -> str:
    return platform.freedesktop_os_release()["VERSION_CODENAME"]


def run(*command: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(
        command,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )
    assert done.returncode == 0, f"{' '.join(map(str, command))}\n{done.stdout[-6000:]}"
    return done.stdout


def cached(name: str, inputs: str, build: Callable[[Path], object]) -> Path:
    """A directory that *build* has filled. Parallel tests wait for one build."""
    CACHE.mkdir(parents=True, exist_ok=True)
    directory, stamp = CACHE / name, CACHE / f"{name}.inputs"
    digest = hashlib.sha256(inputs.encode()).hexdigest()
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != digest:
            stamp.unlink(missing_ok=True)
            run("rm", "-rf", "--one-file-system", directory)
            directory.mkdir()
            build(directory)
            stamp.write_text(digest)
    return directory


def sources_digest(sources: tuple[str, ...] = PACKAGED) -> str:
    digest = hashlib.sha256()
    for path in sorted(files()):
        if any(map(path.is_relative_to, sources)):
            digest.update(bytes(path) + (CHECKOUT / path).read_bytes())
    return digest.hexdigest()


def debian_root(suite: str) -> Path:
    """A Debian with what the package depends on, and without a compiler."""
    control = (CHECKOUT / "configs/debian/control").read_text()
    [depends] = re.findall(r"^Depends:(.*(?:\n .*)*)", control, re.MULTILINE)
    packages = ",".join([*BASE_PACKAGES, *re.findall(r" ([a-z][\w+.-]+)", depends)])
    download = "apt-get install --download-only --yes --no-install-recommends"
    command = (
        "mmdebstrap",
        "--variant=important",
        "--skip=cleanup/apt",
        "--dpkgopt=force-unsafe-io",
        '--aptopt=APT::Get::Assume-Yes "true"; APT::Install-Recommends "false";',
        f"--include={packages}",
        f'--customize-hook=chroot "$1" {download} {" ".join(DOWNLOADED_PACKAGES)}',
        suite,
    )
    return cached(f"root-{suite}", " ".join(command), lambda root: run(*command, root))


@contextmanager
def overlay(lower: Path, directory: Path) -> Iterator[Path]:
    """A writable view of *lower*, whose changes stay in *directory*."""
    upper, work, root = (directory / name for name in ("upper", "work", "root"))
    for path in upper, work, root:
        path.mkdir(parents=True, exist_ok=True)
    options = f"lowerdir={lower},upperdir={upper},workdir={work}"
    run("mount", "-t", "overlay", "-o", options, "overlay", root)
    try:
        yield root
    finally:
        run("umount", "--lazy", root)


def copy_checkout(target: Path) -> None:
    for path in files():
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(CHECKOUT / path, target / path, follow_symlinks=False)


def shell_on(system: Path, checkout: Path) -> Callable[..., str]:
    """A way to run commands in *checkout* on the Debian root *system*."""

    def shell(line: str, *, network: bool = True) -> str:
        # The registries may be a mirror that only this machine's names and CAs know.
        trust = ("SSL_CERT_FILE", "PIP_CERT", "NODE_EXTRA_CA_CERTS")
        return run(
            *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--as-pid2"),
            *("--console=pipe", "--resolv-conf=copy-host", "--bind-ro=/etc/hosts"),
            "--timezone=off",  # Or /etc/localtime may be a mount, which tzdata cannot replace.
            f"--bind-ro={CA_BUNDLE}:/run/ca.crt",
            *(f"--setenv={name}=/run/ca.crt" for name in trust),
            *(() if network else ("--private-network",)),
            *(f"--bind={checkout}:/usr/src/novacron", "--chdir=/usr/src/novacron"),
            *(f"--directory={system}", "sh", "-ec", line),
        )

    return shell


@contextmanager
def build_machine(suite: str) -> Iterator[tuple[Path, Callable[..., str]]]:
    """A copy of the checkout on a Debian that has only make, and a way to run commands there."""
    root = debian_root(suite)
    changes = cached(f"builder-{suite}", str(root.stat().st_mtime_ns), lambda _: None)
    with (
        (changes / "lock").open("w") as lock,
        tempfile.TemporaryDirectory(prefix="novacron-build-") as checkout,
    ):
        fcntl.flock(lock, fcntl.LOCK_EX)
        copy_checkout(Path(checkout))
        with overlay(root, changes) as system:
            shell = shell_on(system, Path(checkout))
            shell("command -v make || { apt-get update; apt-get install make; }")
            yield Path(checkout), shell


def package(suite: str) -> Path:
    """The package, built as the guide says on the Debian release that it is for."""
    command = manual.build_command("Build the packages")

    def build(directory: Path) -> None:
        if suite == this_suite():
            run("sh", "-c", command, cwd=CHECKOUT)
            shutil.copy(*CHECKOUT.glob("dist/novacron_*.deb"), directory)
            return
        with build_machine(suite) as (checkout, shell):
            shell(command)
            shutil.copy(*checkout.glob("dist/novacron_*.deb"), directory)

    [found] = cached(f"package-{suite}", sources_digest(), build).iterdir()
    return found


def guest_package() -> Path:
    """The package novacron-test-guest, which serves every Debian release."""
    return _package_of_guest("test-guest")


def file_reader_package() -> Path:
    """The package novacron-file-reader, which serves every Debian release."""
    return _package_of_guest("file-reader")


def _package_of_guest(name: str) -> Path:
    script = CHECKOUT / f"configs/debian/build-{name}"
    folders = ("guest", "native/loads")
    sources = (path for path in sorted(files()) if any(map(path.is_relative_to, folders)))
    inputs = b"".join(bytes(path) + (CHECKOUT / path).read_bytes() for path in sources)
    digest = hashlib.sha256(script.read_bytes() + inputs).hexdigest()
    [found] = cached(f"package-{name}", digest, lambda into: run(script, into)).iterdir()
    return found


def client_package() -> Path:
    """The package novacron-client, which serves every Debian release."""
    script = CHECKOUT / "configs/debian/build-client"
    [found] = cached("package-client", sources_digest(), lambda into: run(script, into)).iterdir()
    return found


def provider_package() -> Path:
    """The package novacron-opentofu, which serves every Debian release."""
    script = CHECKOUT / "configs/debian/build-opentofu"
    digest = sources_digest(("configs/debian", "integrations/opentofu", "pyproject.toml"))
    [found] = cached("package-opentofu", digest, lambda into: run(script, into)).iterdir()
    return found


def bare_root(suite: str) -> Path:
    """A Debian with only apt, and Python in its cache: no systemd and no QEMU."""
    command = (
        *("mmdebstrap", "--variant=apt", "--skip=cleanup/apt", "--dpkgopt=force-unsafe-io"),
        '--customize-hook=chroot "$1" apt-get install --download-only --yes python3 ca-certificates openssh-client',
        suite,
    )
    return cached(f"bare-{suite}", " ".join(command), lambda root: run(*command, root))


def wheel() -> Path:
    def build(directory: Path) -> None:
        run("sh", "-c", manual.build_command("Build and install a wheel"), cwd=CHECKOUT)
        shutil.copy(max(CHECKOUT.glob("dist/novacron-*.whl"), key=os.path.getmtime), directory)

    [found] = cached("wheel", sources_digest(), build).iterdir()
    return found


def released_checkout(commit: str) -> Path:
    """An earlier release, with the wheel that its own guide builds."""

    def build(directory: Path) -> None:
        run("sh", "-c", 'git archive "$0" | tar -x -C "$1"', commit, directory, cwd=CHECKOUT)
        run("sh", "-c", manual.build_command("Install", directory), cwd=directory)
        shutil.rmtree(directory / ".venv")

    return cached(f"release-{commit}", commit, build)


def released_package(commit: str, suite: str) -> Path:
    """The package of an earlier release, as its own guide builds it."""

    def build(directory: Path) -> None:
        def unpack(source: Path) -> str:
            run("sh", "-c", 'git archive "$0" | tar -x -C "$1"', commit, source, cwd=CHECKOUT)
            return manual.build_command("Install", source)

        if suite == this_suite():
            with tempfile.TemporaryDirectory(prefix="novacron-build-") as name:
                run("env", "CC=/usr/bin/gcc", "sh", "-c", unpack(Path(name)), cwd=Path(name))
                shutil.copy(*Path(name).glob("dist/novacron_*.deb"), directory)
            return
        with build_machine(suite) as (checkout, shell):
            (checkout / commit).mkdir()
            shell(f"cd {commit}; {unpack(checkout / commit)}")
            shutil.copy(*checkout.glob(f"{commit}/dist/novacron_*.deb"), directory)

    [found] = cached(f"package-{commit}-{suite}", commit, build).iterdir()
    return found


def upgrade_packages(suite: str, successor: str) -> Path:
    """What a host of *suite* with etcd downloads to become *successor*, with apt's index of it."""
    root = debian_root(suite)

    def build(directory: Path) -> None:
        with (
            tempfile.TemporaryDirectory(prefix="novacron-build-", dir="/var/tmp") as changes,
            overlay(root, Path(changes)) as system,
        ):
            shell = shell_on(system, directory)
            shell(
                f"apt-get install etcd-server; sed -i s/{suite}/{successor}/g /etc/apt/sources.list"
            )
            shell("apt-get clean; apt-get update; apt-get full-upgrade --download-only")
            for file in system.glob("var/cache/apt/archives/*.deb"):
                # apt escapes the colon of an epoch, and would escape that again in a URL.
                shutil.copy(file, directory / file.name.replace("%3a", "."))
        run("sh", "-c", "dpkg-scanpackages . >Packages", cwd=directory)

    return cached(f"upgrade-{suite}-{successor}", str(root.stat().st_mtime_ns), build)


def locked_wheels(suite: str, checkout: Path) -> Path:
    """What stands in for PyPI on a host: the wheels of the checkout's lock file."""
    lock = (checkout / "requirements.lock").read_text()
    # The host's own Python chooses them, since the lock file has markers for its version.
    pip = Path(sys.prefix, f"lib/python3.{sys.version_info.minor}/site-packages/pip")

    def build(directory: Path) -> None:
        download = "download --quiet --require-hashes -r requirements.lock --dest"
        if suite == this_suite():
            run("/usr/bin/python3", pip, *download.split(), directory, cwd=checkout)
            return
        with build_machine(suite) as (source, shell):
            (source / "requirements.lock").write_text(lock)
            shell(f"apt-get install python3-venv; python3 -m venv v; v/bin/pip {download} wheels")
            shutil.copytree(source / "wheels", directory, dirs_exist_ok=True)

    return cached(f"wheels-{suite}-{hashlib.sha256(lock.encode()).hexdigest()[:8]}", lock, build)


def debian_guest(suite: str) -> Path:
    """A cloud image of *suite* with cloud-init, sshd and the guest agent."""

    def build(directory: Path) -> None:
        with build_machine(suite) as (checkout, shell):
            shell("apt-get install mmdebstrap e2fsprogs gcc libc6-dev xz-utils")
            shell("python3 -c 'from guest.debian import build_debian; build_debian(print)'")
            shutil.copy(checkout / ".guest/debian.qcow2", directory)

    recipe = "".join((CHECKOUT / "guest" / name).read_text() for name in ("build.py", "debian.py"))
    return cached(f"guest-{suite}", recipe, build) / "debian.qcow2"


def cloud_kernel(suite: str) -> Path:
    """The unpacked package of Debian's kernel for VMs, which needs no initrd for NVMe and ext4."""

    def build(directory: Path) -> None:
        with build_machine(suite) as (checkout, shell):
            name = "apt-cache depends linux-image-cloud-amd64 | grep -om1 'linux-image-[0-9].*'"
            shell(f"apt-get update; apt-get download $({name})")
            run("dpkg-deb", "--extract", *checkout.glob("linux-image-*.deb"), directory)

    return cached(f"kernel-{suite}", suite, build)


def build_ahead(names: list[str]) -> None:
    """Fill the cache while other work leaves a processor idle. Only the wheel needs `.venv`."""
    suite = this_suite()
    builds = {
        "root": lambda: debian_root(suite),
        "package": lambda: package(suite),
        "guest": lambda: (guest_package(), file_reader_package()),
        "client": lambda: (bare_root(suite), client_package()),
        "previous": lambda: released_package(PREVIOUS_RELEASE, suite),
        "wheel": lambda: (wheel(), locked_wheels(suite, CHECKOUT)),
    }
    for name in names:
        builds[name]()


if __name__ == "__main__":
    build_ahead(sys.argv[1:])
