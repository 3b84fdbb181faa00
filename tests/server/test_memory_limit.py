"""The default memory budget follows the limit of the process's control groups."""

import pytest

from server.memory_limit import default_memory_budget

GIB = 1 << 30
V1 = "memory/memory.limit_in_bytes"
V1_STAT = "memory/memory.stat"
UNLIMITED = 9223372036854771712
MACHINE_BYTES = 32 * GIB


@pytest.mark.parametrize(
    ("groups", "files", "budget_mib"),
    [
        (None, {}, 512),
        ("0::/", {"memory.max": "max"}, 512),
        ("0::/", {"memory.max": GIB, "memory.high": "max"}, 170),
        ("0::/", {"memory.max": 8 * GIB, "memory.high": 2 * GIB}, 512),
        ("0::/a.slice/b:c", {"a.slice/memory.max": GIB, "a.slice/b:c/memory.max": 2 * GIB}, 170),
        ("0::/", {"memory.max": GIB // 2}, 64),
        ("0::/", {"memory.max": 1 << 20}, 32),
        (
            "5:cpu:/\n4:memory:/",
            {V1: UNLIMITED, V1_STAT: f"hierarchical_memory_limit {UNLIMITED}"},
            512,
        ),
        (
            "4:memory:/task/one",
            {V1: UNLIMITED, V1_STAT: f"rss 0\nhierarchical_memory_limit {GIB}"},
            170,
        ),
        (
            "4:memory:/task/one",
            {V1: UNLIMITED, V1_STAT: f"hierarchical_memory_limit {8 * GIB}"},
            512,
        ),
        (
            "4:memory:/task/one",
            {V1: 8 * GIB, V1_STAT: f"hierarchical_memory_limit {8 * GIB}"},
            2560,
        ),
        ("0::/a.slice/b", {"a.slice/memory.max": 16 * GIB, "a.slice/b/memory.max": "max"}, 512),
        ("0::/a.slice/b", {"a.slice/memory.max": 16 * GIB, "a.slice/b/memory.max": 8 * GIB}, 2560),
        ("0::/", {"memory.max": 8 * MACHINE_BYTES}, 10752),
        ("4:cpu,memory:/docker/path-on-the-host\n0::/", {V1: GIB}, 170),
        ("0::/", {"memory.max": ""}, 512),
    ],
)
def test_the_budget_follows_the_lowest_limit(tmp_path, groups, files, budget_mib):
    contents = {f"sys/fs/cgroup/{name}": value for name, value in files.items()}
    if groups is not None:
        contents["proc/self/cgroup"] = groups
        contents["proc/meminfo"] = f"MemTotal:       {MACHINE_BYTES >> 10} kB\nMemFree: 1 kB"
    for name, content in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")

    assert default_memory_budget(tmp_path) == budget_mib << 20


def test_a_small_machine_lowers_the_budget(tmp_path):
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/meminfo").write_text(f"MemTotal: {GIB >> 10} kB\n")

    assert default_memory_budget(tmp_path) == 170 << 20
