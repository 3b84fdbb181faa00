"""A compacted topic whose keys are overwritten and deleted all the time."""

from contextlib import ExitStack
from random import Random

from magnetar import TOMBSTONE, sync
from tests.chaos.long_run.traffic import Threads, until_no_problem

KEYS, TOGETHER, VALUE_BYTES, PAUSE_S, DELETED_SHARE = 200, 20, 500, 0.5, 0.1
POLICIES = {"compaction_threshold_bytes": 500_000, "max_ledger_age_ms": 20_000}


class Values:
    def __init__(self, client: sync.Client, topic: str, stack: ExitStack) -> None:
        self._client, self._topic, self._random = client, topic, Random(topic)
        client.admin.topics.create(topic)
        client.admin.policies.set(POLICIES, topic=topic)
        self._producer = client.create_producer(topic, send_timeout_millis=0)
        self._latest: dict[str, bytes] = {}
        self.written = 0
        self._threads = Threads(stack)
        self._finish = self._threads.repeat(self._write, PAUSE_S)

    def _write(self) -> None:
        for number in range(self.written, self.written + TOGETHER):
            # Low keys change often, and high ones stay through many compactions.
            key = str(int(KEYS * self._random.random() ** 8))
            if self._random.random() < DELETED_SHARE:
                value = TOMBSTONE
                self._latest.pop(key, None)
            else:
                value = self._latest[key] = (b"%d" % number).ljust(VALUE_BYTES)
            self._producer.send_async(value, partition_key=key)
        self._producer.flush()
        self.written += TOGETHER

    def wait_for_progress(self) -> None:
        wanted = self.written + 2 * TOGETHER
        until_no_problem(
            lambda: self._threads.check() or (self.written < wanted and f"{self._topic} waits")
        )

    def finish(self) -> None:
        """Stop writing, and check that the topic was compacted and has each latest value."""
        self._finish()
        self._client.admin.topics.unload(self._topic)
        with self._client.create_table_view(self._topic) as view:
            assert dict(view.items()) == self._latest
        assert self._client.admin.topics.stats(self._topic).messages < self.written
