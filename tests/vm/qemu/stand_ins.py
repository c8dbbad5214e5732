"""Programs that stand in for another QEMU, and pass everything else on to the installed one."""

import json
import re
import shlex
import shutil
import subprocess

REAL = shutil.which("qemu-system-x86_64")


def newest_types():
    """The installed QEMU's newest machine type, and the one before."""
    listed = subprocess.run([REAL, "-machine", "help"], capture_output=True, text=True).stdout
    found = re.findall(r"^pc-i440fx-(\d+)\.(\d+)", listed, re.M)
    ordered = sorted((tuple(map(int, one)) for one in found), reverse=True)
    return [f"pc-i440fx-{major}.{minor}" for major, minor in ordered[:2]]


def stand_in(directory, cases):
    """The path of a QEMU that runs the *cases* of a shell's ``case`` on its arguments first."""
    path = directory / "qemu-stand-in"
    path.write_text(f'#!/bin/bash\ncase "$*" in\n{cases}\n*) exec {REAL} "$@" ;;\nesac\n')
    path.chmod(0o755)
    return str(path)


def older_qemu(directory):
    """One that lacks the newest machine type."""
    new, old = newest_types()
    return stand_in(
        directory,
        f'"-machine help") {REAL} "$@" | sed "/^{new} /d; s/{new}/{old}/" ;;\n'
        f'*{new}*) echo "unsupported machine type" >&2; exit 1 ;;',
    )


def kvm_qemu(directory, features):
    """One whose probe finds a KVM that offers *features*."""
    return stand_in(directory, f'*"-accel kvm"*) {_probe_reply(features)} ;;')


def emulating_kvm_qemu(directory, features):
    """One whose host has *features*, and which emulates every guest that it should run in KVM."""
    return stand_in(
        directory,
        f'*"-cpu host"*) {_probe_reply(features)} ;;\n'
        '*"-accel kvm"*) for one; do [ "$one" = kvm ] && one=tcg; words+=("$one"); done\n'
        f'exec {REAL} "${{words[@]}}" ;;',
    )


def _probe_reply(features):
    props = {"vendor": "GenuineIntel", "family": 6, "avx512f": False} | dict.fromkeys(
        features, True
    )
    results = [{"model": {"name": "base", "props": props}}, "GenuineIntel", [], []]
    replies = [{"QMP": {}}, {"return": {}}, *({"return": one, "id": "x"} for one in results)]
    text = "\r\n".join(map(json.dumps, replies))
    return f"echo {shlex.quote(text)} >&4"
