"""RocketMQ's protocol, with its Python client."""

import importlib
import sys
from typing import Any, Final

from bench.features.sdk_sending import AWAIT, store
from bench.features.trial import HOST, WAIT_S, Row, Trial, body
from tests.interop.network import is_isolated
from tests.interop.rocketmq_clients.programs import PYTHON_PACKAGES


def _library_and_settings(trial: Trial) -> tuple[Any, Any]:
    assert is_isolated(), "the Python client probes a public address when it starts"
    sys.path.append(str(PYTHON_PACKAGES))
    library = importlib.import_module("rocketmq")
    address = f"{HOST}:{trial.servers.ports['rocketmq']}"
    return library, library.ClientConfiguration(address, library.Credentials())


def send(trial: Trial) -> None:
    library, settings = _library_and_settings(trial)
    producer = library.Producer(settings, [trial.topic])
    producer.startup()
    with trial.timed():
        for number in trial.numbers():
            message = library.Message()
            message.topic, message.body = trial.topic, body(number)
            producer.send(message)


def receive(trial: Trial, count: int = 600) -> None:
    library, settings = _library_and_settings(trial)
    store(trial, count)
    consumer = library.SimpleConsumer(settings, "s", {trial.topic: library.FilterExpression()}, 5)
    consumer.startup()
    with trial.timed():
        while trial.goes_on(count):
            for message in consumer.receive(32, WAIT_S):
                consumer.ack(message)
                trial.count += 1


ROWS: Final = (Row("rocketmq-send", AWAIT, send), Row("rocketmq-receive", AWAIT, receive))
