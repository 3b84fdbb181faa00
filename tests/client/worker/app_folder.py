"""A folder with an app that `magnetar worker` runs."""

import os
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

from tests.client.worker.conftest import read_all
from tests.support.waiting import WaitTimeout, eventually_blocking

LIMIT_S = 90


class Folder:
    def __init__(self, path: Path, program: str, url: str, topic: str):
        self.path = path
        (path / "jobs.py").write_text(program)
        (path / "events").touch()
        self._environment = {**os.environ, "MAGNETAR_SERVICE_URL": url, "TOPIC": topic}

    @contextmanager
    def worker(self, *options, target="jobs:app"):
        command = [sys.executable, "-m", "magnetar", "worker", target, *options]
        with (
            (self.path / "log").open("w") as log,
            subprocess.Popen(command, cwd=self.path, env=self._environment, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    @property
    def log(self):
        return (self.path / "log").read_text()

    def events(self, kind):
        lines = map(str.split, (self.path / "events").read_text().splitlines())
        return [(line[1], int(line[2])) for line in lines if len(line) == 3 and line[0] == kind]

    def pids(self, hook):
        return [pid for name, pid in self.events("hook") if name == hook]

    def until(self, condition):
        try:
            return eventually_blocking(condition, timeout_s=LIMIT_S, pause_s=0.05)
        except WaitTimeout as timeout:
            timeout.add_note(self.log)
            raise


def fill(client, topic, count, first=0):
    with client.create_producer(topic) as producer:
        for number in range(first, first + count):
            producer.send_async(b"%d" % number, partition_key=str(number % 20))


def by_key(client, topic):
    found = defaultdict(list)
    for one in read_all(client, topic):
        found[one.partition_key].append(int(one.data))
    return found


def expected(count, without=()):
    return {
        str(key): [one for one in range(key, count, 20) if one not in without]
        for key in range(min(count, 20))
    }
