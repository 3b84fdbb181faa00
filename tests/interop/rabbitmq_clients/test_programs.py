"""Each client publishes through one broker and consumes through another."""

import sys
from itertools import islice
from pathlib import Path

import pika
import pytest

from tests.interop.rabbitmq_clients.programs import BUILT, PYTHON_PACKAGES, client_jars, spring_jars
from tests.interop.rabbitmq_clients.scenarios import complete

HERE = Path(__file__).parent


def test_pika(urls):
    first, second = (pika.BlockingConnection(pika.URLParameters(url)) for url in urls)
    with first, second:
        here, there = first.channel(), second.channel()
        here.confirm_delivery()
        there.queue_declare("pika", durable=True)
        there.queue_bind("pika", "amq.direct", "pika")
        for number in range(200):
            here.basic_publish("amq.direct", "pika", str(number), mandatory=True)
        deliveries = islice(there.consume("pika", auto_ack=True, inactivity_timeout=60), 200)

        assert [int(body) for _, _, body in deliveries] == [*range(200)]


def test_aio_pika(urls):
    complete(sys.executable, str(HERE / "with_aio_pika.py"), *urls, PYTHONPATH=str(PYTHON_PACKAGES))


def test_amqplib(urls):
    complete("node", str(HERE / "amqplib.js"), *urls, NODE_PATH=str(BUILT / "node_modules"))


@pytest.mark.parametrize("program", ["JavaClient", "JmsClient"])
def test_java(urls, program):
    complete("java", "-cp", client_jars(), str(HERE / f"{program}.java"), *urls)


def test_spring_shares_a_burst_among_four_listeners(urls):
    program = str(HERE / "SpringListeners.java")
    complete("java", "-XX:TieredStopAtLevel=1", "-cp", spring_jars(), program, *urls)


def test_bunny(urls):
    complete("ruby", str(HERE / "with_bunny.rb"), *urls)
