"""Publishing and consuming over HTTP, on one connection."""

import json
from functools import partial
from http.client import HTTPConnection
from typing import Any, Final

from bench.features.sdk_receiving import RECEIVE
from bench.features.sdk_sending import AWAIT, SEND, keyed, store
from bench.features.trial import HOST, Row, Trial, body


class _Topic:
    def __init__(self, trial: Trial, size: int) -> None:
        self._connection = HTTPConnection(HOST, trial.servers.ports["http"])
        self._path = f"/messaging/v1/persistent/public/default/{trial.topic}"
        self.batch = {"messages": [{"payload": body(number).decode()} for number in range(size)]}
        self.post("publish", self.batch)

    def post(self, path: str, content: object) -> Any:
        data, headers = json.dumps(content).encode(), {"Content-Type": "application/json"}
        self._connection.request("POST", f"{self._path}/{path}", data, headers)
        response = self._connection.getresponse()
        text = response.read()
        assert response.status < 300, text
        return json.loads(text or "{}")


def send(trial: Trial, size: int) -> None:
    topic = _Topic(trial, size)
    with trial.timed():
        while trial.goes_on():
            trial.count += len(topic.post("publish", topic.batch)["results"])


def receive(trial: Trial, size: int, count: int) -> None:
    topic, wanted = _Topic(trial, size), {"maxMessages": size, "waitMs": 5_000}
    store(trial, count, keyed)
    with trial.timed():
        while trial.goes_on(count):
            ids = [one["ackId"] for one in topic.post("subscription/s/receive", wanted)["messages"]]
            topic.post("subscription/s/acknowledge", {"ackIds": ids})
            trial.count += len(ids)


ROWS: Final = (
    Row("http-send-1", AWAIT, partial(send, size=1)),
    Row("http-send-100", SEND, partial(send, size=100), seconds=1),
    Row("http-receive-1", AWAIT, partial(receive, size=1, count=120)),
    Row("http-receive-100", RECEIVE, partial(receive, size=100, count=15_000)),
)
