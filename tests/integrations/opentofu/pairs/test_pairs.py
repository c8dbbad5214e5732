"""One short chain of pairs. `make test-release` draws 300 on a fresh seed."""

import pytest

from bench import programs
from bench.tofu import build_provider
from tests.integrations.opentofu.pairs.__main__ import main
from tests.lab.privilege import needs_lab
from tests.prerequisites import missing_programs, unavailable

pytestmark = [needs_lab, pytest.mark.slow]


def test_each_plan_of_a_chain_with_a_switch_tells_the_truth(capsys):
    if missing := {"etcd", "qemu-img", "qemu-system-x86_64"} & missing_programs().keys():
        unavailable(f"not installed: {', '.join(sorted(missing))}")
    try:
        programs.tofu()
        build_provider()
    except programs.MissingProgramError as error:
        unavailable(str(error))
    # This seed begins its switch after two pairs, and that takes four.
    assert main(["--seed=6", "--pairs=6"]) == 0
    assert "outside: switch back" in capsys.readouterr().out
