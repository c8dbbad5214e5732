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
    *(f":!native/{other}" for other in ("launcher", "loopback_guard", "tests", "fuzz")),
)


def runnable_release(commit: str) -> Path:
    """The directory in which ``python -m novacron`` is *commit*. It is built once."""
    if not _git_succeeds("cat-file", "-e", f"{commit}^{{commit}}"):
        unavailable(f"this clone lacks the commit {commit[:8]}: run `git fetch --unshallow`")

    def build(directory: Path) -> None:
        run("sh", "-c", 'git archive "$0" | tar -x -C "$1"', commit, directory, cwd=CHECKOUT)
        if _git_succeeds("diff", "--quiet", commit, "--", *_EXTENSION_SOURCES):
            # The extension takes most of a build.
            extension = "novacron/_native/_nc.abi3.so"
            shutil.copy(CHECKOUT / extension, directory / extension)
            sources = sorted(directory.glob("native/launcher/*.c"))
            run("cc", "-std=gnu11", "-o", directory / "novacron/vm/novacron-launcher", *sources)
        else:
            run(sys.executable, "setup.py", "-q", "build_ext", "--inplace", cwd=directory)
        run(sys.executable, "-m", "compileall", "-q", "novacron", cwd=directory)

    return cached(f"runnable-{commit[:8]}", f"{commit} {sys.version}", build)


def _git_succeeds(*arguments: str) -> bool:
    return not subprocess.run(["git", *arguments], cwd=CHECKOUT, capture_output=True).returncode
