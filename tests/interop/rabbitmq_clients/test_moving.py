"""A real RabbitMQ's export is imported, and exported again into another RabbitMQ."""

import asyncio
import json
import os
from base64 import b64encode
from functools import partial
from urllib.request import Request, urlopen

from bench.peers.servers.rabbitmq import single_node
from tests.broker.access.conftest import made
from tests.broker.access.guarded import access, client
from tests.broker.service.administration.definitions import installation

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
