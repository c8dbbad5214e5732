"""A host's CPUs, busy time and pressure, on bare metal and in containers."""

import pytest

from novacron.environment.host_files import HostFiles
from novacron.environment.probes.cpu_use import CpuUse, read_cpu_use

PSI = "some avg10=1.00 avg60=0.50 avg300=0.10 total={}\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=7\n"
MACHINE = {
    "proc/self/cgroup": "0::/system.slice/novacron.service\n",
    "proc/self/mountinfo": "30 20 0:26 / /sys/fs/cgroup ro - cgroup2 cgroup2 rw\n",
    "proc/stat": "cpu  9 9 9 9 9 9 9 9 9 9\n"
    + "".join(f"cpu{number} 100 10 20 5000 300 3 7 60 80 0\n" for number in range(4)),
    "proc/pressure/cpu": PSI.format(9_000_000),
    "sys/fs/cgroup/system.slice/novacron.service/cpu.max": "50000 100000\n",
}
CONTAINER = MACHINE | {
    "sys/fs/cgroup/cgroup.type": "domain\n",
    "sys/fs/cgroup/cpu.stat": "usage_usec 3000000\nuser_usec 1\n",
    "sys/fs/cgroup/cpu.pressure": PSI.format(500_000),
}
OLD_CONTAINER = MACHINE | {
    "proc/self/cgroup": "2:cpu,cpuacct:/\n",
    "proc/self/mountinfo": "30 20 0:26 / /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n",
    "sys/fs/cgroup/cpu/cpuacct.usage": "2500000000\n",
    "sys/fs/cgroup/cpu/cpu.cfs_quota_us": "200000\n",
    "sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000\n",
}


def read(root, files, allowed=range(4)):
    for name, text in files.items():
        if text is not None:
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
    return read_cpu_use(HostFiles(str(root)), allowed, 100)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (MACHINE, CpuUse(4, 8.0, 9.0)),
        (MACHINE | {"proc/pressure/cpu": None}, CpuUse(4, 8.0, None)),
        (CONTAINER, CpuUse(4, 3.0, 0.5)),
        (CONTAINER | {"sys/fs/cgroup/cpu.max": "150000 100000\n"}, CpuUse(1.5, 3.0, 0.5)),
        (CONTAINER | {"sys/fs/cgroup/cpu.pressure": None}, CpuUse(4, 3.0, None)),
        (OLD_CONTAINER, CpuUse(2, 2.5, None)),
    ],
    ids=["machine", "no PSI", "container", "quota", "container without PSI", "cgroup v1"],
)
def test_the_host_is_the_topmost_cgroup_and_absent_pressure_is_none(tmp_path, files, expected):
    assert read(tmp_path, files) == expected


def test_only_the_cpus_of_the_cpuset_count(tmp_path):
    assert read(tmp_path, MACHINE, {1}) == CpuUse(1, 2.0, 9.0)


@pytest.mark.parametrize("broken", [{"proc/stat": "cpu0 1 2\n"}, {"proc/pressure/cpu": "total="}])
def test_a_malformed_file_is_an_error(tmp_path, broken):
    with pytest.raises(ValueError, match=r"/proc/stat|total|not in list"):
        read(tmp_path, MACHINE | broken)
