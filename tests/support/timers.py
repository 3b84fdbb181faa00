"""The periodic scans and idle timeouts that are off until a test gives them a value.

Otherwise, they would fire in the middle of a test whenever the machine is slow. Heartbeats, and
the timers that retry a move or a transaction, stay on.
"""

from dataclasses import replace
from operator import attrgetter
from typing import Any

from bookie.settings import BookieSettings
from broker.settings import BrokerSettings

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
TIMERS = {
    BrokerSettings: {
        "limits.maintenance_interval_s": HOUR_S,
        "limits.topic_scan_interval_s": 30 * DAY_S,
        "limits.orphan_scan_interval_s": DAY_S,
        "limits.schedule_scan_interval_s": HOUR_S,
        "limits.replication.scan_interval_s": HOUR_S,
        "limits.relist_interval_s": DAY_S,
        "limits.idle_unload_s": 30 * DAY_S,
        "limits.pull.idle_s": HOUR_S,
        "offload.sweep_interval_s": 30 * DAY_S,
        "exchanges.idle_s": HOUR_S,
        "forwarding.idle_timeout_s": HOUR_S,
        "gateway.producer_idle_s": HOUR_S,
        "kafka.idle_timeout_s": DAY_S,
    },
    BookieSettings: {"gc_interval_s": DAY_S},
}


def without_default_timers[Settings: (BrokerSettings, BookieSettings)](
    settings: Settings,
) -> Settings:
    """Raise each timer that still has its default to an hour or more."""
    defaults = type(settings)("any")
    for path, off_s in TIMERS[type(settings)].items():
        if attrgetter(path)(settings) == attrgetter(path)(defaults):
            settings = _replaced(settings, path, off_s)
    return settings


def _replaced(settings: Any, path: str, value: float) -> Any:
    name, _, rest = path.partition(".")
    new = _replaced(getattr(settings, name), rest, value) if rest else value
    return replace(settings, **{name: new})
