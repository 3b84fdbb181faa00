"""The percentiles that `magnetar perf` reports."""

import sys

from magnetar.cli.messaging.load import _Latencies


def test_percentiles_need_no_library(monkeypatch):
    monkeypatch.setitem(sys.modules, "hdrh.histogram", None)
    latencies = _Latencies()
    assert latencies.report() == {}

    for milliseconds in range(1000, 0, -1):
        latencies.record(0, milliseconds * 1_000_000)

    assert latencies.report() == {
        "p50_ms": 500.223,
        "p90_ms": 900.095,
        "p99_ms": 990.207,
        "p99.9_ms": 999.423,
        "max_ms": 1000.447,
    }
