"""Two channels at different brokers, or at the RabbitMQ whose URL is in `REAL_RABBITMQ`."""

import os
import secrets
from contextlib import ExitStack, suppress

import pika
import pytest
from pika.exceptions import AMQPError, ChannelClosedByBroker

from tests.broker.protocols.pulsar.cluster import running_cluster
from tests.support.waiting import eventually_blocking

WAIT_S = 60
REAL = os.environ.get("REAL_RABBITMQ")
ours = pytest.mark.skipif(bool(REAL), reason="RabbitMQ differs, as the cookbook says")


@pytest.fixture(scope="package")
def cluster():
    if REAL:
        yield None
        return
    with running_cluster(amqp_port=0) as made:
        yield made


@pytest.fixture
def connect(cluster):
    """Returns a new connection to the broker with this index."""
    urls = [REAL] * 2 if REAL else [f"amqp://{one.amqp_address}" for one in cluster.nodes]

    def close(connection):
        with suppress(AMQPError):
            connection.close()

    def opened(index=0):
        connection = pika.BlockingConnection(pika.URLParameters(urls[index]))
        stack.callback(close, connection)
        return connection

    with ExitStack() as stack:
        yield opened


def confirming(connection):
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


@pytest.fixture
def here(connect):
    return confirming(connect(0))


@pytest.fixture
def there(connect):
    return confirming(connect(1))


def new_name() -> str:
    return f"n{secrets.token_hex(6)}"


def declare(channel, *, is_temporary=False, **arguments) -> str:
    """Declare a queue. The argument `max_length` becomes `x-max-length`."""
    table = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    name = new_name()
    channel.queue_declare(name, durable=not is_temporary, auto_delete=is_temporary, arguments=table)
    return name


def exchange(channel, kind="direct", **options) -> str:
    channel.exchange_declare(name := new_name(), kind, **options)
    return name


def publish(channel, key, *bodies, exchange="", **properties) -> None:
    for body in bodies:
        channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties))


def drained(channel, queue) -> list[bytes]:
    bodies = []
    for _ in range(10_000):
        if (body := channel.basic_get(queue, auto_ack=True)[2]) is None:
            break
        bodies.append(body)
    return bodies


def count(channel, queue) -> int:
    return channel.queue_declare(queue, passive=True).method.message_count


def process_events_until(channel, condition) -> None:
    eventually_blocking(
        condition,
        timeout_s=WAIT_S,
        pause_s=0,
        between=lambda: channel.connection.process_data_events(0.005),
    )


class Inbox(list):
    """The deliveries to a consumer, each as its method, its properties and its body."""

    def __init__(self, channel, queue, **options) -> None:
        super().__init__()
        self.channel = channel
        self.tag = channel.basic_consume(queue, lambda _, *one: self.append(one), **options)

    def bodies(self, expected: int) -> list[bytes]:
        process_events_until(self.channel, lambda: len(self) >= expected)
        return [body for _, _, body in self]


def refused(code: int):
    return pytest.raises(ChannelClosedByBroker, match=rf"^\({code},")
