"""A standalone server, and a new namespace per test that keeps all messages."""

from uuid import uuid4

import pytest

from magnetar.sync import Client
from magnetar.testing import standalone


@pytest.fixture(scope="package")
def url():
    with standalone() as url:
        yield url


@pytest.fixture
def client(url):
    with Client(url) as client:
        yield client


@pytest.fixture
def topic(client):
    namespace = f"public/{uuid4().hex}"
    client.admin.namespaces.create(namespace, {"retention_minutes": -1, "retention_bytes": -1})
    return f"{namespace}/jobs"


def read_all(client, topic, **options):
    with client.create_reader(topic, **options) as reader:
        found = []
        while reader.has_message_available():
            found.append(reader.read_next(30_000))
        return found
