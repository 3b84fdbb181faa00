"""python_client.py ENDPOINTS TOPIC [KEY NAMESPACE SECRET]: see `programs`. A key implies TLS."""

import sys
import time

import rocketmq
from rocketmq.grpc_protocol import FilterType, TransactionResolution

endpoints, topic, key, namespace, secret = [*sys.argv[1:], "", "", "-"][:5]
configuration = rocketmq.ClientConfiguration(
    endpoints, rocketmq.Credentials(key, secret), namespace
)
clients, transactions = {}, {}


def say(*words):
    sys.stdout.write(" ".join(map(str, words)) + "\n")


class Checker(rocketmq.TransactionChecker):
    def check(self, message):
        say("event", "checked", body := message.body.decode())
        known = {"good": TransactionResolution.COMMIT, "bad": TransactionResolution.ROLLBACK}
        return known.get(body, TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED)


class Listener(rocketmq.MessageListener):
    def consume(self, message):
        body, attempt = message.body.decode(), message.delivery_attempt
        say("event", body, attempt)
        fails = body == "poison" or (body.endswith("!") and attempt == 1)
        return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS


def started(name, make):
    if name not in clients:
        (client := make()).startup()
        clients[name] = client
    return clients[name]


def producer():
    return started("", lambda: rocketmq.Producer(configuration, [topic], Checker(), bool(key)))


def message_of(body):
    message = rocketmq.Message()
    message.topic, message.body, message.tag = topic, body.encode(), body[0]
    message.add_property("length", str(len(body)))
    return message


def run(command, first="", second="", *rest):
    match command:
        case "start":
            producer()
        case "normal":
            producer().send(message_of(first))
        case "fifo":
            (message := message_of(first)).message_group = second
            producer().send(message)
        case "delay":
            (message := message_of(first)).delivery_timestamp = int(time.time()) + int(second)
            return [producer().send(message).recall_handle]
        case "recall":
            producer().recall_message(topic, first)
        case "half":
            transactions[first] = producer().begin_transaction()
            producer().send(message_of(first), transactions[first])
        case "commit":
            transactions[first].commit()
        case "rollback":
            transactions[first].rollback()
        case "push":
            topics = {topic: rocketmq.FilterExpression()}
            push = rocketmq.PushConsumer(
                configuration, first, Listener(), topics, tls_enable=bool(key)
            )
            push.startup()
        case "receive":
            return receive(first, second, " ".join(rest) or "*")
    return []


def receive(group, source, text):
    kind = FilterType.SQL if "length" in text else FilterType.TAG
    topics = {source: rocketmq.FilterExpression(text, kind)}
    consumer = started(
        group,
        lambda: rocketmq.SimpleConsumer(
            configuration, group, topics, await_duration=1, tls_enable=bool(key)
        ),
    )
    messages = consumer.receive(16, 30)
    for message in messages:
        assert not message.corrupted
        consumer.change_invisible_duration(message, 60)
        consumer.ack(message)
    return [one.body.decode() for one in messages]


for line in sys.stdin:
    try:
        say("ok", *run(*line.split()))
    except Exception as error:
        say("error", repr(error))
