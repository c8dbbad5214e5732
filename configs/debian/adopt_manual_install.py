"""Convert a manual wheel installation to the Debian package; postinst runs this once.

The package is unpacked over /opt/novacron. Leftover pip files would shadow its libraries, and units
in /etc/systemd/system its units. Both are moved to a backup directory; the operator's changes to a
unit become a drop-in.
"""

import shutil
import subprocess
import tempfile
from pathlib import Path

ENVIRONMENT = Path("/opt/novacron")
LOCAL_UNITS = Path("/etc/systemd/system")
PACKAGED_UNITS = Path("/lib/systemd/system")
BACKUPS = Path("/var/backups")
RELEASED_LINES = Path(__file__).with_name("released-unit-lines")


def local_settings(unit: str, shipped: set[str]) -> str:
    """Return a drop-in with the settings of *unit* that no release shipped, or ""."""
    sections: dict[str, list[str]] = {}
    section = ""
    for line in map(str.strip, unit.replace("\\\n", " ").splitlines()):
        if line.startswith("["):
            section = line
        elif line and line[0] not in "#;" and line not in shipped:
            if line.startswith("ExecStart="):  # A second one is an error unless the first is reset.
                sections.setdefault(section, []).append("ExecStart=")
            sections.setdefault(section, []).append(line)
    return "".join(f"{line}\n" for name, lines in sections.items() for line in (name, *lines))


def local_units() -> list[Path]:
    """Return local copies of the package's units, except symlinks (masks and aliases)."""
    units = (LOCAL_UNITS / unit.name for unit in sorted(PACKAGED_UNITS.glob("novacron*.*")))
    return [unit for unit in units if unit.is_file() and not unit.is_symlink()]


def keep_local_settings(unit: Path) -> None:
    shipped = RELEASED_LINES.read_text() + (PACKAGED_UNITS / unit.name).read_text()
    settings = local_settings(unit.read_text(errors="surrogateescape"), set(shipped.splitlines()))
    if settings:
        # Sorted before other drop-ins, which overrode the unit before as well.
        drop_in = unit.with_name(f"{unit.name}.d") / "00-manual-install.conf"
        drop_in.parent.mkdir(exist_ok=True)
        drop_in.write_text(settings, errors="surrogateescape")
        print(f"Your changes to {unit.name} are now in {drop_in}.")


def leftovers(directory: Path, packaged: set[Path]) -> list[Path]:
    """Return the topmost paths under *directory* that the package does not own."""
    found = []
    for path in directory.iterdir():
        if path not in packaged:
            found.append(path)
        elif path.is_dir() and not path.is_symlink():
            found += leftovers(path, packaged)
    return found


def main() -> None:
    listing = subprocess.check_output(["dpkg-query", "--listfiles", "novacron"], text=True)
    packaged = {Path(line) for line in listing.splitlines()}
    units = local_units()
    # Only pip's directories: operators keep other things below /opt/novacron, such as a checkout.
    replaced = [
        *units,
        *leftovers(ENVIRONMENT / "bin", packaged),
        *leftovers(ENVIRONMENT / "lib", packaged),
        *ENVIRONMENT.glob("share/doc/novacron"),  # Messages would point to these outdated pages.
    ]
    if not replaced:
        return
    for unit in units:
        keep_local_settings(unit)
        for link in LOCAL_UNITS.glob(f"*.wants/{unit.name}"):
            link.unlink()
            link.symlink_to(PACKAGED_UNITS / unit.name)
    BACKUPS.mkdir(exist_ok=True)
    backup = Path(tempfile.mkdtemp(prefix="novacron-manual-install-", dir=BACKUPS))
    for path in replaced:
        target = backup / path.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, target)
    print(f"The package replaced a manual installation, whose files are now in {backup}.")


if __name__ == "__main__":
    main()
