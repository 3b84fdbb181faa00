"""The alerts that fire in each situation, as promtool evaluates the shipped rules."""

import re

import pytest
import yaml

from tests.deploy.dashboards import DEPLOY
from tests.deploy.project import output_of
from tests.programs import needs

RULES = DEPLOY / "prometheus/alerts.yml"
ALWAYS, GONE = "1x60", "1x40 stale"
UNATTENDED = 'magnetar_topic_backlog_without_consumers_messages{namespace="a/b"}'
LETTERS = 'magnetar_topic_dead_letter_messages{namespace="a/b"}'
IDLE = 'magnetar_backlog_without_consumers_messages{namespace="a/b",kind="%s"}'
DEVICES = 'magnetar_backlog_messages{namespace="a/b",kind="mqtt_session"}'
DISCARDED = 'magnetar_replication_discarded_messages_total{namespace="a/b",peer="west"}'
OFFLOAD = "magnetar_broker_offload_%s_topics"
DROPS = {"ReplicationDropsMessages"}
TURN = "magnetar_event_loop_longest_turn_seconds"
BACKUP = "magnetar_broker_backup_%s"
WORKER = 'magnetar_worker_%s{instance="w",process="0",handler="bill"}'
CALLS = {WORKER % "call_duration_seconds_count": "0+100x60"}


def cluster(brokers=(ALWAYS,) * 2, bookies=(ALWAYS,) * 3):
    series = {}
    for number, values in enumerate(brokers):
        series[f'up{{job="magnetar-brokers",instance="{number}"}}'] = values
    for number, values in enumerate(bookies):
        series[f'up{{job="magnetar-bookies",instance="{number}"}}'] = values
        series[f'magnetar_bookie_read_only{{instance="{number}"}}'] = "0" + values[1:]
    return series


SITUATIONS = {
    "healthy": (cluster(), set()),
    "standalone": (cluster([ALWAYS], []) | {"magnetar_bookie_read_only": "0x60"}, set()),
    "all are gone": (cluster([GONE] * 2, [GONE] * 3), {"NoBrokers", "NoBookies"}),
    "a broker is gone": (cluster([ALWAYS, GONE]), {"ProcessMissing"}),
    "a bookie is gone": (
        cluster(bookies=[ALWAYS, ALWAYS, GONE]),
        {"ProcessMissing", "TooFewBookies"},
    ),
    "no backups": (cluster() | {BACKUP % "moment_timestamp_seconds": "0x60"}, set()),
    "a recent backup": (cluster() | {BACKUP % "moment_timestamp_seconds": "1x60"}, set()),
    "backups fail": (
        cluster() | {BACKUP % "moment_timestamp_seconds": "-200000x60", BACKUP % "failed": "1x60"},
        {"BackupFailed", "BackupOld"},
    ),
    "a broker has a new address": (cluster([ALWAYS, GONE, "_x37 1x23"]), set()),
    "a topic with old drops arrives": (
        cluster()
        | {
            'magnetar_replication_dropped_messages{namespace="a/b",peer="west"}': "0x55 7x4",
            DISCARDED: "0x60",
        },
        set(),
    ),
    "one long turn": (cluster() | {TURN: "0x57 9 9 9"}, set()),
    "long turns": (cluster() | {TURN: "0x50 2x10"}, {"ServerStalling"}),
    "a dead consumer": (cluster() | {UNATTENDED: "5x61"}, {"BacklogWithoutConsumers"}),
    "a consumer restarts": (cluster() | {UNATTENDED: "0x50 5x10"}, set()),
    "dead letters wait": (cluster() | {LETTERS: "0x40 2x20"}, {"DeadLettersWaiting"}),
    "dead letters were redriven": (cluster() | {LETTERS: "2x50 0x10"}, set()),
    "a dead group": (cluster() | {IDLE % "group": "5x61"}, {"GroupStopped"}),
    "an offline device": (cluster() | {IDLE % "mqtt_session": "5x61", DEVICES: "5x61"}, set()),
    "devices far behind": (cluster() | {DEVICES: "2000000x61"}, {"MqttBacklog"}),
    "the store is down": (
        cluster() | {OFFLOAD % "failing": "1x61", OFFLOAD % "unreadable": "1x61"},
        {"OffloadingFails", "OffloadedUnreadable"},
    ),
    "the store restarts": (
        cluster() | {OFFLOAD % "failing": "0x50 1x10", OFFLOAD % "unreadable": "0x57 1x3"},
        set(),
    ),
    "more drops": (cluster() | {DISCARDED: "2x55 7x4"}, DROPS),
    "drops before the first scrape": (cluster() | {DISCARDED: "_x55 7x5"}, DROPS),
    "old drops after a gap in scrapes": (cluster() | {DISCARDED: "7x20 _x35 7x4"}, set()),
    "a worker is gone": (cluster() | {'up{job="magnetar-workers"}': "1x50 0x10"}, {"ProcessDown"}),
    "a worker's process is blocked": (
        cluster() | {WORKER % "process_up": "1x50 0x10"},
        {"WorkerProcessDown"},
    ),
    "a worker's process is killed again and again": (
        cluster() | {WORKER % "process_up": "1x40" + " 0 1" * 10},
        {"WorkerProcessDown"},
    ),
    "a worker's process restarts": (
        cluster() | {WORKER % "process_up": "1x57 0 1 1", WORKER % "connected": "1x57 0 0 1"},
        set(),
    ),
    "a call is stuck": (cluster() | {WORKER % "stuck_calls": "0x55 1x5"}, {"WorkerStuck"}),
    "a handler is cut off": (
        cluster() | {WORKER % "connected": "1x50 0x10"},
        {"WorkerDisconnected"},
    ),
    "few calls fail": (cluster() | CALLS | {WORKER % "failed_total": "0+5x60"}, set()),
    "many calls fail": (
        cluster() | CALLS | {WORKER % "failed_total": "0+20x60"},
        {"WorkerFailing"},
    ),
}


@needs("promtool")
@pytest.mark.parametrize(("series", "firing"), SITUATIONS.values(), ids=SITUATIONS)
@pytest.mark.extended
def test_exactly_the_right_alerts_fire(series, firing, tmp_path):
    (tmp_path / "test.yml").write_text(
        yaml.safe_dump(
            {
                "rule_files": [str(RULES)],
                "tests": [
                    {
                        "interval": "1m",
                        "input_series": [
                            {"series": name, "values": values} for name, values in series.items()
                        ],
                        "promql_expr_test": [
                            {
                                "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
                                "eval_time": "60m",
                                "exp_samples": [
                                    {"labels": f'{{alertname="Magnetar{name}"}}', "value": 1}
                                    for name in firing
                                ],
                            }
                        ],
                    }
                ],
            }
        )
    )

    output_of("promtool", "test", "rules", tmp_path / "test.yml")


def test_the_page_lists_all_alerts():
    page = (DEPLOY.parent / "docs/operating/monitoring.md").read_text()
    groups = yaml.safe_load(RULES.read_text())["groups"]

    assert {*re.findall(r"^\| `(Magnetar\w+)` \|", page, re.MULTILINE)} == {
        rule["alert"] for group in groups for rule in group["rules"]
    }
