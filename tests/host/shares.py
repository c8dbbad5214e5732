"""CPU shares under the shipped units, whose sandbox must let the node read the VMs' cgroups."""

from tests.host.growth import cgroup_value, has_cgroup_controllers
from tests.host.hosts import Shell


def assert_shares_apply_or_are_refused(host: Shell, vm: str) -> None:
    done = host.attempt(f"sudo novacron vm edit {vm} --cpu-shares 250")
    if not has_cgroup_controllers(host):
        assert done.returncode != 0
        assert "would have no effect" in done.stderr
        return
    assert done.returncode == 0, done.stderr
    shown = host.json(f"vm show {vm}")
    assert (shown["cpu_shares_warning"], shown["restart_needed"]) == ("", False)
    assert cgroup_value(host, shown["pid"], "cpu.weight") == "250"
    host.novacron(f"vm edit {vm} --cpu-shares 100")
    assert cgroup_value(host, shown["pid"], "cpu.weight") == "100"
