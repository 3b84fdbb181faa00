"""A server's busy time, on a folder that imitates the kernel's files."""

import pytest

from server.busy_time import BusyTime
from tests.support.files import write

V1 = {"cpu/a/cpu.cfs_quota_us": "5000", "cpu/a/cpu.cfs_period_us": "50000"}


@pytest.mark.parametrize(
    ("groups", "files", "waited_s", "busy_s"),
    [
        ("", {}, 0, 1),
        ("0::/", {"cpu.max": "max 100000"}, 0, 1),
        ("0::/", {"cpu.max": "400000 100000"}, 0, 1),
        ("0::/a/b", {"a/cpu.max": "25000 100000", "a/b/cpu.max": "50000 100000"}, 0, 4),
        ("3:cpu,cpuacct:/a\n0::/", V1, 0, 10),
        ("3:cpu,cpuacct:/a", V1 | {"cpu/a/cpu.cfs_quota_us": "-1"}, 0, 1),
        ("0::/", {"cpu.max": "0 0"}, 0, 1),
        ("0::/", {"cpu.max": "max 100000"}, 2, 3),
    ],
)
def test_a_limit_or_a_wait_for_a_core_makes_a_second_of_work_count_more(
    tmp_path, groups, files, waited_s, busy_s
):
    write(tmp_path, {f"sys/fs/cgroup/{name}": text for name, text in files.items()})
    write(tmp_path, {"proc/self/cgroup": groups})
    busy = BusyTime(tmp_path, iter([7.0, 8.0]).__next__)
    if waited_s:
        write(tmp_path, {"proc/thread-self/schedstat": f"{10**9} {waited_s * 10**9} 5\n"})

    assert busy.total_s() == pytest.approx(busy_s)
