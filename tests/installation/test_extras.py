"""Each optional extra works without the others, and its absence is reported with the remedy.

The extra `server` is the subject of `test_installation`.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.documented_programs import url
from tests.installation.environment import Environment, wheel_of
from tests.s3_server import KEYS

__all__ = ["url"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

ROUND_TRIP = """
import sys
from dataclasses import dataclass
from magnetar.schema import AvroSchema, JsonSchema
from magnetar.sync import Client

@dataclass
class Reading:
    celsius: float

def round_trip(topic, value, interceptors=(), **schema):
    with Client(sys.argv[1], interceptors=interceptors) as client:
        consumer = client.subscribe(topic, "reader", **schema)
        client.create_producer(topic, **schema).send(value)
        message = consumer.receive(30_000)
        consumer.acknowledge(message)
        return message
"""
SPEED = """
print(round_trip("speed", b"x").data, "uvloop" in sys.modules)
"""
JSON = """
assert round_trip("json", Reading(3.5), schema=JsonSchema(Reading)).value == Reading(3.5)
"""
AVRO = """
record = {"type": "record", "name": "Reading", "fields": [{"name": "celsius", "type": "double"}]}
assert round_trip("avro", Reading(3.5), schema=AvroSchema(Reading, record)).value == Reading(3.5)
"""
TRACING = """
from magnetar.tracing import Tracing
from opentelemetry import trace

with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(0xABC, 1, False))):
    message = round_trip("tracing", b"x", [Tracing()])
assert f"{0xABC:032x}" in message.properties["traceparent"]
"""
S3 = f"""
import asyncio
from magnetar.cli.server_packages import FOLDER
sys.path.insert(0, str(FOLDER))
from serverlib.runtime.object_store import put_bytes
from serverlib.runtime.s3_keys import S3Keys
from serverlib.runtime.s3_store import Bucket, S3Store

async def main():
    keys = S3Keys({KEYS.key_id!r}, "secret")
    store = S3Store(Bucket(sys.argv[2], "", sys.argv[3], keys=lambda: keys))
    await put_bytes(store, "key", b"content")
    assert await store.get("key", 0, 7) == b"content"

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def _client(packages: Path, tmp_path_factory: pytest.TempPathFactory) -> Environment:
    folder = tmp_path_factory.mktemp("work")
    environment = Environment(tmp_path_factory.mktemp("environment"), folder)
    environment.install(str(wheel_of(packages)))
    return environment


@pytest.fixture
def client(_client: Environment) -> Iterator[Environment]:
    """An environment with the wheel and no extra. What a test installs is removed again."""
    before = _client.installed()
    yield _client
    if added := _client.installed() - before:
        _client.run("python", "-m", "pip", "uninstall", "--quiet", "--yes", *added)


def test_the_sdk_uses_uvloop_once_speed_is_installed(client: Environment, url: str) -> None:
    without = client.run("python", "-c", ROUND_TRIP + SPEED, url)
    client.install("magnetar[speed]")

    assert without == "b'x' False\n"
    assert client.run("python", "-c", ROUND_TRIP + SPEED, url) == "b'x' True\n"


@pytest.mark.parametrize("extra", ["json", "avro", "tracing", "s3"])
def test_the_error_names_the_extra_that_makes_a_program_work(
    extra: str, client: Environment, url: str, s3
) -> None:
    program = ROUND_TRIP + {"json": JSON, "avro": AVRO, "tracing": TRACING, "s3": S3}[extra]
    command = ("python", "-c", program, url, s3.new_bucket(), s3.endpoint)
    if extra == "json":  # some releases of typer need Pydantic themselves
        client.run("python", "-m", "pip", "uninstall", "--quiet", "--yes", "pydantic")

    error = client.run(*command, fails=True).splitlines()[-1]
    assert f"pip install 'magnetar[{extra}]'" in error

    client.install(f"magnetar[{extra}]")
    client.run(*command)
