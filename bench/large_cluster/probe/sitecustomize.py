"""Measures inside a broker, which Python imports this into. SIGUSR2 writes a report.

It has the longest turn of the event loop since the last report, in CPU time without garbage
collection, and the number of acknowledgements that each topic takes until its next snapshot.
"""

import asyncio
import gc
import json
import os
import signal
import sys
import threading
import time
import traceback
from itertools import takewhile
from pathlib import Path

TICK_S = 0.005
SAMPLE_S = 0.04
ACKNOWLEDGEMENT_BYTES = 16


class Probe:
    def __init__(self, registry):
        self._registry = registry
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._collecting_s = 0.0
        self._last_s = None
        self._stack = []
        self._longest = (0.0, [])
        self._loop.add_signal_handler(signal.SIGUSR2, self._report)

    def _count_collection(self, phase, _info):
        if threading.get_ident() == self._thread:
            self._collecting_s += time.thread_time() * (1 if phase == "stop" else -1)

    def _tick(self):
        now_s = time.thread_time() - self._collecting_s
        self._longest = max(self._longest, (now_s - (self._last_s or now_s), self._stack))
        self._last_s = now_s
        self._stack = []
        self._loop.call_later(TICK_S, self._tick)

    def _sample(self):
        """Note what a long turn is doing."""
        while True:
            before_s = self._last_s
            time.sleep(SAMPLE_S)
            if before_s == self._last_s:
                frames = traceback.walk_stack(sys._current_frames()[self._thread])
                names = [frame.f_code.co_qualname for frame, _ in frames]
                self._stack.append(" < ".join([*takewhile("Runner.run".__ne__, names)][-6:]))

    def _report(self):
        from ledger.state_snapshot import BYTES_PER_RECORD

        if self._last_s is None and os.environ.get("PROBE_TURNS"):
            gc.callbacks.append(self._count_collection)
            threading.Thread(target=self._sample, daemon=True).start()
            self._tick()
        until_snapshot = {
            topic.name: (topic.state.snapshots._max_cost - topic.log.managed.state.replay_cost)
            // (BYTES_PER_RECORD + ACKNOWLEDGEMENT_BYTES)
            for topic in self._registry.all()
        }
        path = Path(os.environ["PROBE_FOLDER"], f"{os.getpid()}.new")
        path.write_text(json.dumps({"turn": self._longest, "until_snapshot": until_snapshot}))
        path.rename(path.with_suffix(".json"))
        self._longest = (0.0, [])


def install():
    from broker.cluster.ownership.topic_registry import TopicRegistry

    create = TopicRegistry.__init__

    def create_with_probe(registry, *arguments):
        create(registry, *arguments)
        Probe(registry)

    TopicRegistry.__init__ = create_with_probe


if sys.orig_argv[1:4] == ["-m", "magnetar", "broker"]:
    install()
