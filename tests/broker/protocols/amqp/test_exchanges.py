"""Routing, as pika sees it across two brokers."""

import datetime
from decimal import Decimal

import pika
import pytest
from pika.exceptions import UnroutableError

from tests.broker.protocols.amqp.conftest import (
    Inbox,
    confirming,
    declare,
    drained,
    exchange,
    new_name,
    ours,
    publish,
    refused,
)


@pytest.mark.parametrize("is_temporary", [False, True])
def test_a_publish_at_another_broker_follows_a_bind_and_an_unbind_at_once(
    here, there, is_temporary
):
    source, first = exchange(here, "fanout"), declare(here, is_temporary=is_temporary)
    here.queue_bind(first, source)
    publish(there, "", b"1", exchange=source)
    here.queue_bind(second := declare(here, is_temporary=is_temporary), source)
    publish(there, "", b"2", exchange=source)
    here.queue_unbind(first, source, first)
    publish(there, "", b"3", exchange=source)

    assert (drained(here, first), drained(there, second)) == ([b"1", b"2"], [b"2", b"3"])


@pytest.mark.parametrize(
    ("kind", "pattern", "matched"),
    [
        ("direct", "a.b", ["a.b"]),
        ("topic", "a.*", ["a.b", "a."]),
        ("topic", "a.#", ["a", "a.b", "a.", "a.b.c"]),
        ("topic", "#.c", ["a.b.c", "c"]),
        ("topic", "*", ["a", "c"]),
    ],
)
def test_keys(here, there, kind, pattern, matched):
    here.queue_bind(queue := declare(here), source := exchange(here, kind), pattern)
    for key in ("", "a", "a.b", "a.", "a.b.c", "c"):
        publish(there, key, key, exchange=source)

    assert drained(here, queue) == [one.encode() for one in matched]


@pytest.mark.parametrize(("mode", "matched"), [("all", [b"0"]), ("any", [b"0", b"1"])])
def test_headers_match_by_type_and_value(here, there, mode, matched):
    queue, source = declare(here), exchange(here, "headers")
    here.queue_bind(queue, source, arguments={"x-match": mode, "n": 1, "s": "a"})
    for number, headers in enumerate([{"n": 1, "s": "a"}, {"n": 1}, {"n": "1"}, {"n": True}, None]):
        publish(there, "", str(number), exchange=source, headers=headers)

    assert drained(here, queue) == matched


def test_bindings_that_differ_in_their_arguments_are_two(here):
    queue, source = declare(here), exchange(here, "headers")
    for number in (1, 2):
        here.queue_bind(queue, source, arguments={"n": number, "x-match": "all"})
    here.queue_unbind(queue, source, arguments={"x-match": "all", "n": 1})
    for number in (1, 2):
        publish(here, "", str(number), exchange=source, headers={"n": number})

    assert drained(here, queue) == [b"2"]


def test_a_cycle_of_exchanges_gives_a_queue_one_copy(here, there):
    queue, first, second = declare(here), exchange(here, "fanout"), exchange(here, "fanout")
    for destination, source in ((first, second), (second, first)):
        here.exchange_bind(destination, source)
        here.queue_bind(queue, source)
    publish(there, "", b"a", exchange=first)

    assert drained(here, queue) == [b"a"]


def test_an_alternate_exchange_gets_what_matches_no_binding(here):
    here.queue_bind(rest := declare(here), alternate := exchange(here, "fanout"))
    source = exchange(here, arguments={"alternate-exchange": alternate})
    here.queue_bind(queue := declare(here), source, "known")
    for key in ("known", "other"):
        here.basic_publish(source, key, key, mandatory=True)

    assert (drained(here, queue), drained(here, rest)) == ([b"known"], [b"other"])


def test_only_a_mandatory_message_is_returned(here):
    here.basic_publish("", new_name(), b"dropped")
    with pytest.raises(UnroutableError) as caught:
        here.basic_publish("", new_name(), b"returned", mandatory=True)

    [returned] = caught.value.messages
    assert (returned.method.reply_code, returned.body) == (312, b"returned")


def test_cc_and_bcc_add_routing_keys(here):
    queues = [declare(here) for _ in range(3)]
    publish(here, queues[0], b"a", headers={"CC": [queues[1]], "BCC": [queues[2], queues[0]]})

    for queue in queues:
        assert here.basic_get(queue, auto_ack=True)[1].headers == {"CC": [queues[1]]}
        assert not drained(here, queue)


def test_properties_and_a_large_body_arrive_unchanged(here, there):
    when = datetime.datetime(2030, 1, 2, tzinfo=datetime.UTC)
    headers = {"é": [1, 2**40, None, {"b": b"\xff"}], "d": Decimal("1.25"), "t": when, "f": False}
    sent = pika.BasicProperties(
        "a/b", "gzip", headers, 2, 7, "id", "reply", "600000", "m", 2**31, "type", "guest", "app"
    )
    body = bytes(range(256)) * 2_000
    here.basic_publish("", queue := declare(here), body, sent)

    method, properties, received = there.basic_get(queue)
    assert (method.exchange, method.routing_key, method.redelivered) == ("", queue, False)
    assert (properties.encode(), received) == (sent.encode(), body)


@pytest.mark.parametrize("name", ["a b/c%", "é" * 120, "__exchanges", "x-partition-0", "..", "\t"])
def test_any_name_can_be_a_queue(here, there, name):
    here.queue_declare(name, durable=True)
    publish(there, name, b"a")

    assert here.queue_delete(name).method.message_count == 1


def test_an_auto_delete_exchange_ends_with_its_last_binding(here, there):
    source = exchange(here, auto_delete=True)
    here.queue_bind(queue := declare(here), source)
    there.exchange_declare(source, passive=True)
    here.queue_delete(queue)

    with refused(404):
        there.exchange_declare(source, passive=True)


def test_refusals_close_only_the_channel(connect, here):
    source, queue, internal = exchange(here), declare(here), exchange(here, internal=True)
    here.queue_bind(queue, source)
    publish(here, queue, b"a")
    connection = connect(1)
    for code, call in [
        (406, lambda one: one.exchange_declare(source, "topic")),
        (406, lambda one: one.exchange_delete(source, if_unused=True)),
        (406, lambda one: one.queue_declare(queue, durable=False)),
        (406, lambda one: one.tx_commit()),
        (406, lambda one: one.queue_declare(queue, durable=True, arguments={"x-expires": 9999})),
        (406, lambda one: one.queue_declare(new_name(), arguments={"x-message-ttl": -1})),
        (406, lambda one: one.queue_delete(queue, if_empty=True)),
        (406, lambda one: publish(one, queue, b"a", expiration="soon")),
        (406, lambda one: publish(one, queue, b"a", user_id="another")),
        (403, lambda one: one.exchange_declare("amq.new")),
        (403, lambda one: one.exchange_delete("amq.direct")),
        (403, lambda one: one.queue_declare("amq.new")),
        (403, lambda one: one.queue_bind(queue, "")),
        (403, lambda one: publish(one, "", b"a", exchange=internal)),
        (404, lambda one: one.queue_bind(queue, new_name())),
        (404, lambda one: one.queue_bind(new_name(), source)),
        (404, lambda one: one.basic_get(new_name())),
        (404, lambda one: publish(one, "", b"a", exchange=new_name())),
    ]:
        with refused(code):
            call(confirming(connection))

    assert drained(here, queue) == [b"a"]


def test_direct_reply_to(here, there):
    replies = Inbox(here, "amq.rabbitmq.reply-to", auto_ack=True)
    publish(here, queue := declare(here), b"ping", reply_to="amq.rabbitmq.reply-to")
    publish(there, there.basic_get(queue)[1].reply_to, b"pong")

    assert replies.bodies(1) == [b"pong"]


@pytest.mark.parametrize("passive", [False, True])
def test_a_responder_can_check_that_the_requester_still_waits(here, there, passive):
    replies = Inbox(here, "amq.rabbitmq.reply-to", auto_ack=True)
    publish(here, queue := declare(here), b"ping", reply_to="amq.rabbitmq.reply-to")
    name = there.basic_get(queue)[1].reply_to
    assert there.queue_declare(name, passive=passive).method.consumer_count == 1

    here.basic_cancel(replies.tag)
    with refused(404):
        there.queue_declare(name, passive=passive)


@ours
def test_a_delayed_message_keeps_its_bcc_keys_until_it_is_due(here):
    source = exchange(here, "x-delayed-message", arguments={"x-delayed-type": "direct"})
    here.queue_bind(queue := declare(here), source, "k")
    publish(here, "other", b"a", exchange=source, headers={"x-delay": 1, "BCC": ["k"]})
    inbox = Inbox(here, queue)

    assert (inbox.bodies(1), inbox[0][1].headers) == ([b"a"], {"x-delay": 1})


@ours
def test_a_delayed_exchange_routes_when_a_message_is_due(here, there):
    source = exchange(here, "x-delayed-message", arguments={"x-delayed-type": "direct"})
    here.queue_bind(queue := declare(here), source, "k")
    for body, delay_ms in ((b"never", 3_600_000), (b"now", 0), (b"soon", 50)):
        publish(there, "k", body, exchange=source, headers={"x-delay": delay_ms})

    assert Inbox(here, queue).bodies(2) == [b"now", b"soon"]
    here.exchange_delete(source)
