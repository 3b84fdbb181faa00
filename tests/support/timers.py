"""The periodic scans and idle timeouts that are off until a test gives them a value.

Otherwise, they would fire in the middle of a test whenever the machine is slow. Heartbeats, and
the timers that retry a move or a transaction, stay on.
"""

from __future__ import annotations

from typing import TypeVar

from bookie.settings import BookieSettings
from broker.settings import BrokerSettings
from magnetar.setting import settings_of, values_of, with_settings

Settings = TypeVar("Settings", BrokerSettings, BookieSettings)

TIMERS = {
    BrokerSettings: (
        "maintenance_interval_s",
        "topic_scan_interval_s",
        "schedule_scan_interval_s",
        "replication.scan_interval_s",
        "relist_interval_s",
        "offload.sweep_interval_s",
        "idle_unload_s",
        "exchanges.idle_s",
        "forwarding.idle_timeout_s",
        "gateway.producer_idle_s",
        "kafka.idle_timeout_s",
        "pull.idle_s",
    ),
    BookieSettings: ("gc_interval_s",),
}
_DECLARED = {kind: {setting.key: setting for setting in settings_of(kind)} for kind in TIMERS}


def without_default_timers(settings: Settings) -> Settings:
    """Raise each timer that still has its default to its maximum, which is an hour or more."""
    values = dict(values_of(settings))
    timers = [_DECLARED[type(settings)][key] for key in TIMERS[type(settings)]]
    unset = {timer.key: timer.maximum for timer in timers if values[timer.key] == timer.default}
    return with_settings(settings, unset)
