"""QEMU's reason for ending reaches the operator."""

import subprocess

from novacron.vm.qemu import error_log
from novacron.vm.qemu.installation import PROGRAM


def run_qemu(directory, *arguments):
    error_log.mark_run(directory)
    with (directory / error_log.FILE_NAME).open("a") as log:
        subprocess.run([PROGRAM, "-display", "none", *arguments], stderr=log, check=False)


def test_the_error_comes_with_its_hint_and_without_those_of_earlier_runs(tmp_path):
    assert error_log.last_error(tmp_path) == ""
    run_qemu(tmp_path, "-cpu", "no-such-model")
    assert "no-such-model" in error_log.last_error(tmp_path)
    run_qemu(tmp_path, "-machine", "pc-i440fx-99.0")
    reason = error_log.last_error(tmp_path)
    assert "unsupported machine type" in reason
    assert "-machine help" in reason
    assert "no-such-model" not in reason
    error_log.mark_run(tmp_path)
    assert error_log.last_error(tmp_path) == ""


def test_warnings_do_not_displace_the_error(tmp_path):
    lines = ["qemu: cannot open disk", *["qemu: warning: host lacks a feature"] * 20]
    (tmp_path / error_log.FILE_NAME).write_text("\n".join(lines))
    assert error_log.last_error(tmp_path) == "qemu: cannot open disk"
