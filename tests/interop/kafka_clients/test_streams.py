"""Kafka Streams with `exactly_once_v2` gives each result once, whatever is killed."""

import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from random import Random

import pytest

from broker.features.groups.coordinator import topic_of
from server.local.processes import Child
from tests.interop.kafka_clients.failures import Brokers, Input, Traffic
from tests.interop.kafka_clients.streams import WORDS, lines, start_streams

WINDOW_MS = 10_000
"""As in Stores.java."""


def events() -> Iterator[Input]:
    """Yield the input of Stores.java. Its times have no order, so its results need old state."""
    random, counts, versions = Random(1), Counter(), defaultdict(dict)
    now_ms = time.time_ns() // 1_000_000
    for value in map(str, count()):
        key, time_ms = random.choice(WORDS), now_ms - random.randrange(6 * WINDOW_MS)
        window = f"{key}@{time_ms - time_ms % WINDOW_MS}"
        counts[window] += 1
        valid_from_ms = max((x for x in versions[key] if x <= time_ms), default=None)
        results = [(window, str(counts[window])), (key, versions[key].get(valid_from_ms, "none"))]
        versions[key][time_ms] = value
        yield {"topic": "events", "key": key, "value": value, "timestamp": time_ms}, results


@pytest.mark.timeout(1_200)
def test_a_word_count_is_exact_although_owners_coordinators_and_the_application_die(tmp_path):
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        brokers.create("lines", "counts")
        traffic = Traffic(stack, brokers.settings, lines(), "counts")
        has_open_results = brokers.watch_transactions("counts")

        def start(number: int) -> Child:
            log = tmp_path / f"streams-{number}.log"
            return start_streams(stack, log, "WordCount.java", brokers.servers)

        def progress() -> None:
            traffic.wait_for_progress(application)

        application = start(0)
        progress()
        topics = brokers.transaction_topic(), "counts-partition-0", topic_of("word-count")
        for number, topic in enumerate(topics, 1):
            brokers.kill_owner(topic, progress)
            progress()
            traffic.run_until(has_open_results, application)
            application.kill()
            application = start(number)
            progress()

        traffic.check(application)


@pytest.mark.timeout(1_200)
def test_windowed_and_versioned_stores_are_restored_after_compaction_and_a_takeover(tmp_path):
    with ExitStack() as stack:
        brokers = Brokers(stack, tmp_path)
        brokers.create("events", "results", partitions=2)
        traffic = Traffic(stack, brokers.settings, events(), "results")
        has_open_results = brokers.watch_transactions("results")

        def start(number: int) -> Child:
            log = tmp_path / f"streams-{number}.log"
            return start_streams(stack, log, "Stores.java", brokers.servers)

        def progress() -> None:
            traffic.wait_for_progress(application)

        def is_compacted(topic: str) -> bool:
            return brokers.admin.topics.stats(topic).compaction.status == "SUCCESS"

        application = start(0)
        progress()
        changelogs = [f"stores-{one}-changelog" for one in ("windows", "versions")]
        for number, changelog in enumerate(changelogs, 1):
            for one in changelogs:
                brokers.admin.topics.compact(one)
            traffic.run_until(lambda: all(map(is_compacted, changelogs)), application)
            brokers.kill_owner(f"{changelog}-partition-0", progress)
            traffic.run_until(has_open_results, application)
            application.kill()
            shutil.rmtree(tmp_path / "state")
            application = start(number)
            progress()

        traffic.check(application)
