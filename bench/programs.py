"""Programs that Debian lacks, installed from conda-forge into .lab at their first use.

``python -m bench.programs tofu`` prints the path of one. This needs only Python itself.
"""

from __future__ import annotations

import fcntl
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.harness import ROOT, BenchError

LAB = ROOT / ".lab"
_GO_MODULE = ROOT / "integrations/opentofu/go.mod"
_UNPACK = """
[ $# = 0 ] || needed=$(apt-get --simulate --no-install-recommends install "$0" "$@")
apt-get -q download $(printf '%s\\n' "$0" "$@" $(echo "$needed" | awk '/^Inst/ {print $2}') | sort -u)
for file in ./*.deb; do dpkg-deb --extract "$file" root; done
"""


class MissingProgramError(BenchError):
    """A program is not here, and neither is micromamba."""


def from_conda_forge(package: str, program: str, version: str = "") -> Path:
    """Return the path of *program*, whose package is installed at its first use."""
    prefix = LAB / (f"{package}-{version}" if version else package)
    path = prefix / "bin" / program
    LAB.mkdir(exist_ok=True)
    with (LAB / f"{package}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # against the other workers
        if not path.exists():
            if not shutil.which("micromamba"):
                raise MissingProgramError(
                    f"neither {package} nor micromamba, which would install it, is here"
                )
            wanted = f"{package}={version}" if version else package
            options = ["-qy", "-p", str(prefix), "-c", "conda-forge", wanted]
            done = subprocess.run(
                ["micromamba", "create", *options], capture_output=True, text=True, check=False
            )
            if done.returncode:
                raise BenchError(f"cannot install {wanted}:\n{done.stdout}{done.stderr}")
    return path


def unpacked_from_debian(package: str, *companions: str) -> Path:
    """Return the root of a package's files, for one whose installation would start a service.

    With *companions*, it also has those, and what all of them need and this machine lacks.
    """
    root = LAB / f"debian-{package}"
    LAB.mkdir(exist_ok=True)
    with (LAB / f"{root.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=LAB) as folder:
                done = subprocess.run(
                    ["sh", "-ec", _UNPACK, package, *companions],
                    cwd=folder,
                    capture_output=True,
                    text=True,
                    check=False,
                )
                if done.returncode:
                    raise MissingProgramError(f"cannot download {package}:\n{done.stderr}")
                Path(folder, "root").rename(root)
    return root


def tofu() -> Path:
    return from_conda_forge("opentofu", "tofu", "1.11.5")


def go() -> Path:
    """Return the Go of PATH if it is recent enough for the provider, and otherwise conda-forge's."""
    [minor] = re.findall(r"^go 1\.(\d+)", _GO_MODULE.read_text(), re.MULTILINE)
    here = "this machine has none"
    if found := shutil.which("go"):
        said = subprocess.run([found, "version"], capture_output=True, text=True, check=False)
        version = re.search(r"\bgo1\.(\d+)", said.stdout)
        if version and int(version[1]) >= int(minor):
            return Path(found)
        here = f"{found} is Go 1.{version[1]}" if version else f"{found} does not run"
    try:
        return from_conda_forge("go-nocgo", "go", f"1.{minor}")
    except MissingProgramError:
        raise MissingProgramError(
            f"building the OpenTofu provider needs Go 1.{minor} or later, and {here}. Put one from "
            "https://go.dev/dl/ in PATH, or install micromamba, with which make fetches it."
        ) from None


if __name__ == "__main__":
    known = {"go": go, "tofu": tofu}
    try:
        print(known[sys.argv[1]]())
    except BenchError as error:
        sys.exit(str(error))
