"""A real RabbitMQ's export is imported, and exported again into another RabbitMQ."""

import asyncio
import json
import os
from base64 import b64encode
from functools import partial
from urllib.request import Request, urlopen

import pika

from bench.peers.servers import run_tool
from bench.peers.servers.rabbitmq import single_node
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, client
from tests.broker.service.administration.definitions import installation
from tests.manual.client_guides import moving_blocks

__all__ = ["made"]


def call(node, method, path, body=None):
    headers = {
        "Authorization": f"Basic {b64encode(b'guest:guest').decode()}",
        "Content-Type": "application/json",
    }
    content = None if body is None else json.dumps(body).encode()
    request = Request(
        f"http://127.0.0.1:{node.http_port}/api/{path}", content, headers, method=method
    )
    with urlopen(request, timeout=60) as response:
        return json.loads(response.read() or "null")


async def test_clients_notice_no_move_in_either_direction(made, tmp_path):
    with single_node(tmp_path) as rabbit:
        installation.install(partial(call, rabbit, "PUT"), rabbit.amqp_port)
        export = call(rabbit, "GET", "definitions")
        expected = installation.behaviour(rabbit.amqp_port)
        if os.environ.get("RECORD"):
            for file, content in (
                (installation.EXPORT, export),
                (installation.BEHAVIOUR, expected),
            ):
                file.write_text(json.dumps(content, indent=1) + "\n")
        assert expected == installation.recorded(installation.BEHAVIOUR)

        async with (
            made.broker("b1", access=access(), amqp_port=0) as node,
            client(node, "root") as root,
        ):
            await root.admin.exchanges.import_definitions(export)
            assert (
                await asyncio.to_thread(installation.behaviour, node.amqp_address.port) == expected
            )
            await root.admin.users.create("native", "a long password", tenant="public")
            ours = await root.admin.exchanges.export_definitions()

        call(rabbit, "DELETE", f"vhosts/{installation.HOST}")
        for user in installation.USERS:
            call(rabbit, "DELETE", f"users/{user}")
        call(rabbit, "POST", "definitions", ours)
        assert installation.behaviour(rabbit.amqp_port) == expected


async def test_the_shovel_of_the_manual_forwards_the_backlog_and_later_retries(made, tmp_path):
    [shovel] = moving_blocks("rabbitmq")

    def switch(rabbit, url):
        management = f"http://guest:guest@127.0.0.1:{rabbit.http_port}"
        with (
            pika.BlockingConnection(
                pika.ConnectionParameters("127.0.0.1", rabbit.amqp_port)
            ) as old,
            pika.BlockingConnection(pika.URLParameters(url)) as new,
        ):
            publisher = old.channel()
            publisher.basic_publish("", "work", b"waiting")
            variables = os.environ | {"RABBITMQ": management, "MAGNETAR": url}
            run_tool(["bash", "-euc", shovel], variables)
            deliveries = new.channel().consume("work", auto_ack=True, inactivity_timeout=60)
            assert next(deliveries)[2] == b"waiting"
            publisher.basic_publish("", "retry", b"retried")
            return next(deliveries)

    with single_node(tmp_path) as rabbit:
        retry = {
            "x-message-ttl": 100,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "work",
        }
        for name, arguments in ("work", {"x-queue-type": "quorum"}), ("retry", retry):
            call(rabbit, "PUT", f"queues/%2F/{name}", {"durable": True, "arguments": arguments})
        call(rabbit, "PUT", "users/mover", {"password": "secret", "tags": ""})
        call(
            rabbit,
            "PUT",
            "permissions/%2F/mover",
            dict.fromkeys(("configure", "write", "read"), ".*"),
        )
        async with (
            made.broker("b1", access=access(), amqp_port=0) as node,
            client(node, "root") as root,
        ):
            await root.admin.exchanges.import_definitions(call(rabbit, "GET", "definitions"))
            url = f"amqp://mover:secret@{node.amqp_address}"
            _, properties, body = await asyncio.to_thread(switch, rabbit, url)

    assert body == b"retried"
    assert properties.headers["x-death"][0]["queue"] == "retry"
