"""Builds the C extension and the launcher, and collects the web page's libraries; everything
else stands in pyproject.toml."""

import os
import shutil
import subprocess
import tempfile
from glob import glob
from pathlib import Path

from setuptools import setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.errors import SetupError

LAUNCHER = "novacron/vm/novacron-launcher"
LOADS = "novacron/vm/novacron-loads"
# The second dot keeps Python from taking it for an extension module.
LOOPBACK_GUARD = "novacron/vm/novacron-loopback-guard.1.so"
WEB = Path("novacron/api/web")
# Browsers load these as they are.
LIBRARIES = {
    "@xterm/xterm": ("lib/xterm.mjs", "css/xterm.css", "LICENSE"),
    "@xterm/addon-fit": ("lib/addon-fit.mjs", "LICENSE"),
    "uqr": ("dist/index.mjs", "LICENSE"),
    "@novnc/novnc": ("core/**/*.js", "vendor/**/*.js", "AUTHORS", "**/LICENSE*"),
}


class BuildWithLibraries(build_py):
    """Also fetches what the page's consoles need, as the lock file names it."""

    def run(self) -> None:
        super().run()
        target = Path("" if self.editable_mode else self.build_lib, WEB, "page/vendor")
        if os.environ.get("WITHOUT_WEB_CONSOLES") or not shutil.which("npm"):
            self.warn("built without npm: the web page will have no consoles")
            return
        with tempfile.TemporaryDirectory() as scratch:
            for name in ("package.json", "package-lock.json"):
                shutil.copy(WEB / name, scratch)
            command = "npm ci --ignore-scripts --no-audit --no-fund --prefer-offline"
            if subprocess.run(command.split(), cwd=scratch, check=False).returncode == 0:
                self._collect(Path(scratch, "node_modules"), target)
            elif not self.editable_mode:
                raise SetupError(
                    "npm cannot fetch xterm and noVNC; WITHOUT_WEB_CONSOLES=1 builds without them"
                )

    def _collect(self, modules: Path, target: Path) -> None:
        shutil.rmtree(target, ignore_errors=True)
        for package, patterns in LIBRARIES.items():
            source = modules / package
            for file in (file for pattern in patterns for file in source.glob(pattern)):
                copy = target / file.relative_to(source.parent)
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, copy)


class BuildNative(build_ext):
    """Also compiles the programs that start VMs and measure their hosts, into the package."""

    def run(self) -> None:
        super().run()
        self._build_program("native/launcher", LAUNCHER)
        # As guest/build.py optimises the guest's copy, whatever Python was built with.
        self._build_program("native/loads", LOADS, "-O2")
        self._build_loopback_guard()

    def _build_program(self, sources: str, name: str, *flags: str) -> None:
        objects = self.compiler.compile(
            sorted(glob(f"{sources}/*.c")),
            output_dir=self.build_temp,
            depends=glob(f"{sources}/*.h"),
            extra_postargs=["-std=gnu2x", "-Wall", "-Wextra", "-Werror", "-fPIE", *flags],
        )
        program = name if self.inplace else os.path.join(self.build_lib, name)
        os.makedirs(os.path.dirname(program), exist_ok=True)
        # Beside it first: one that runs cannot be written to, and goes on with the file it has.
        self.compiler.link_executable(
            objects,
            program + ".new",
            extra_postargs=["-pie", "-pthread", "-s", "-Wl,-z,now", "-Wl,-z,relro"],
        )
        os.replace(program + ".new", program)

    def _build_loopback_guard(self) -> None:
        objects = self.compiler.compile(
            ["native/loopback_guard/guard.c"],
            output_dir=self.build_temp,
            extra_postargs=["-std=gnu2x", "-Wall", "-Wextra", "-Werror", "-fPIC"],
        )
        library = LOOPBACK_GUARD if self.inplace else os.path.join(self.build_lib, LOOPBACK_GUARD)
        self.compiler.link_executable(
            objects,
            library + ".new",
            extra_postargs=["-shared", "-s", "-Wl,-z,now", "-Wl,-z,relro"],
        )
        os.replace(library + ".new", library)


# The extension keeps to Python's stable ABI: one wheel serves 3.11 and everything after it.
setup(
    cffi_modules=["native/build_ffi.py:ffibuilder"],
    cmdclass={"build_ext": BuildNative, "build_py": BuildWithLibraries},
    options={"bdist_wheel": {"py_limited_api": "cp311"}},
)
