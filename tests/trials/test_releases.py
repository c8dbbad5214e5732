"""The nodes of earlier releases leave the processes of other tests alone."""

import subprocess
import sys

import psutil
import pytest

from novacron.vm.storage.qemu_img import STARTED_BY
from tests.host.builds import run
from tests.host.manual import CHECKOUT
from tests.trials.releases import require_commit, spare_other_tests
from tests.trials.test_upgrade import RELEASE, WITHOUT_SHARED_STATE

ENCLOSED = "unshare", "--map-root-user", "--pid", "--kill-child"


@pytest.mark.parametrize(
    ("commit", "package"), [(RELEASE, "vm.storage"), (WITHOUT_SHARED_STATE, "vm")]
)
def test_a_call_in_another_pid_namespace_is_no_orphan(tmp_path, commit, package):
    def is_orphan(pid):
        code = f"from novacron.{package} import qemu_img; print(qemu_img._is_orphan('{pid}'))"
        return subprocess.check_output([sys.executable, "-B", "-c", code], cwd=tmp_path).strip()

    require_commit(commit)
    run("sh", "-c", 'git archive "$0" novacron | tar -x -C "$1"', commit, tmp_path, cwd=CHECKOUT)
    # No process outside of the namespace has this pid. No real scan minds a shell.
    call = "env", f"{STARTED_BY}=0 0", "sh", "-c", "echo; read end"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*ENCLOSED, *call], **pipes) as enclosure:
        enclosure.stdout.readline()
        [inside] = psutil.Process(enclosure.pid).children()
        assert is_orphan(inside.pid) == b"True"
        spare_other_tests(tmp_path)
        assert is_orphan(inside.pid) == b"False"
