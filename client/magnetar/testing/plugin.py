"""The pytest fixtures, which pytest finds through an entry point."""

from collections.abc import Iterator
from itertools import count

import pytest

from magnetar.testing.server import standalone

_numbers = count(1)


@pytest.fixture(scope="session")
def magnetar_url() -> Iterator[str]:
    """The URL of a standalone server, which starts on first use and ends with the test session.

    From then on, MAGNETAR_SERVICE_URL has this URL too, so clients without a URL use the server.
    """
    with standalone() as url, pytest.MonkeyPatch.context() as patch:
        patch.setenv("MAGNETAR_SERVICE_URL", url)
        yield url


@pytest.fixture
def magnetar_namespace(magnetar_url: str) -> str:
    """A new namespace, as `tenant/namespace`. Name its topics `f"{magnetar_namespace}/orders"`."""
    from magnetar.sync import Client

    name = f"public/test-{next(_numbers)}"
    with Client(magnetar_url) as client:
        client.admin.namespaces.create(name)
    return name
