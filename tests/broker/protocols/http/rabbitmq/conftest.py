"""Two brokers with access control, or the RabbitMQ whose ports are in `REAL_RABBITMQ_PORTS`.

That variable has the form AMQP,HTTP. The user there is root, with the password sesame.
"""

import json
import os
import secrets
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from typing import Any, NamedTuple
from urllib.parse import quote

import pika
import pytest
from pika.exceptions import AMQPError

from magnetar import AuthenticationToken
from tests.broker.access.guarded import KEY, SECRET, access
from tests.broker.protocols.pulsar.cluster import running_cluster

REAL = os.environ.get("REAL_RABBITMQ_PORTS")
ours = pytest.mark.skipif(bool(REAL), reason="RabbitMQ differs")


def token(role: str) -> tuple[str, str]:
    return "", f"token:{KEY.sign({'sub': role})}"


ROOT = ("root", "sesame") if REAL else token("root")


class Response(NamedTuple):
    status: int
    body: Any
    location: str


class Api:
    """Calls the API at one broker. In a path, `@` stands for the test's virtual host."""

    def __init__(self, port: int, host: str, login: tuple[str, str] = ROOT) -> None:
        self.port, self.host, self.login = port, host, login

    def as_user(self, login: tuple[str, str]) -> Api:
        return Api(self.port, self.host, login)

    def __call__(self, method: str, path: str, body: object = None, **headers: str) -> Response:
        given = {
            "Authorization": f"Basic {b64encode(':'.join(self.login).encode()).decode()}",
            "Content-Type": "application/json",
        } | {name.replace("_", "-"): value for name, value in headers.items()}
        content = body if body is None or isinstance(body, bytes) else json.dumps(body)
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as http:
            url = f"/api/{path}".replace("@", quote(self.host, safe=""))
            http.request(method, url, content, given)
            got = http.getresponse()
            text = got.read()
        return Response(got.status, text and json.loads(text), got.getheader("Location", ""))

    def get(self, path: str) -> Any:
        found = self("GET", path)
        assert found.status == 200, found
        return found.body

    def create(self, path: str, body: object = None) -> None:
        assert (found := self("PUT", path, body or {})).status == 201, found


@pytest.fixture(scope="package")
def cluster():
    if REAL:
        yield None
        return
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CLUSTER_KEY", SECRET)
        with running_cluster(amqp_port=0, access=access()) as made:
            yield made


@pytest.fixture(scope="package")
def admin(cluster):
    login = AuthenticationToken(KEY.sign({"sub": "root"}))
    return cluster.sdk_client(authentication=login).admin


@pytest.fixture
def apis(cluster):
    """The API at each broker, with a new virtual host."""
    ports = [int(REAL.split(",")[1])] * 2 if REAL else [x.admin_address.port for x in cluster.nodes]
    host = f"v{secrets.token_hex(4)}"
    made = [Api(port, host) for port in ports]
    made[0].create("vhosts/@")
    yield made
    if REAL:
        made[0]("DELETE", "vhosts/@")


@pytest.fixture
def api(apis):
    return apis[0]


@pytest.fixture
def connect(cluster, api):
    """Returns a channel of a new connection to the second broker."""

    def close(connection):
        with suppress(AMQPError):
            connection.close()

    def opened(host=api.host, login=ROOT):
        port = int(REAL.split(",")[0]) if REAL else cluster.nodes[1].amqp_address.port
        connection = pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", port, host, pika.PlainCredentials(*login))
        )
        stack.callback(close, connection)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    with ExitStack() as stack:
        yield opened
