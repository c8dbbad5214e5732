"""Earlier releases from this clone's history, runnable with the libraries of this environment."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.host.builds import cached, run
from tests.host.manual import CHECKOUT
from tests.prerequisites import unavailable

_EXTENSION_SOURCES = (
    "native",
    *(f":!native/{other}" for other in ("launcher", "loads", "loopback_guard", "tests", "fuzz")),
)
_UNTAGGED = "if found is None:"
_SPARING = (
    'if found is None or os.readlink(f"/proc/{pid}/ns/pid") != os.readlink("/proc/self/ns/pid"):'
)


def require_commit(commit: str) -> None:
    if not _git_succeeds("cat-file", "-e", f"{commit}^{{commit}}"):
        unavailable(f"this clone lacks the commit {commit[:8]}: run `git fetch --unshallow`")


def runnable_release(commit: str) -> Path:
    """The directory in which ``python -m novacron`` is *commit*. It is built once."""
    require_commit(commit)

    def build(directory: Path) -> None:
        run("sh", "-c", 'git archive "$0" | tar -x -C "$1"', commit, directory, cwd=CHECKOUT)
        spare_other_tests(directory)
        if _git_succeeds("diff", "--quiet", commit, "--", *_EXTENSION_SOURCES):
            # The extension takes most of a build.
            extension = "novacron/_native/_nc.abi3.so"
            shutil.copy(CHECKOUT / extension, directory / extension)
            sources = sorted(directory.glob("native/launcher/*.c"))
            run("cc", "-std=gnu11", "-o", directory / "novacron/vm/novacron-launcher", *sources)
        else:
            run(sys.executable, "setup.py", "-q", "build_ext", "--inplace", cwd=directory)
        run(sys.executable, "-m", "compileall", "-q", "novacron", cwd=directory)

    return cached(f"runnable-{commit[:8]}", f"{commit} {sys.version} {_SPARING}", build)


def spare_other_tests(release: Path) -> None:
    """Keep the nodes of *release* from killing the qemu-img of tests that run beside them.

    Before 386c24fd, a booting node took every qemu-img in another PID namespace for an orphan.
    """
    [file] = release.glob("novacron/vm/**/qemu_img.py")
    file.write_text(file.read_text().replace(_UNTAGGED, _SPARING))


def _git_succeeds(*arguments: str) -> bool:
    return not subprocess.run(["git", *arguments], cwd=CHECKOUT, capture_output=True).returncode
