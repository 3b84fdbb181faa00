"""The program for RocketMQ on the console's page `connect`."""

from pathlib import Path

import pytest

from tests.broker.protocols.http.console.first_programs import SET_UPS, SetUp, reader_of
from tests.interop.network import is_isolated
from tests.interop.rocketmq_clients.programs import PYTHON_PACKAGES


@pytest.mark.parametrize("set_up", SET_UPS, ids=str)
async def test_the_program_publishes_and_receives(set_up: SetUp, tmp_path: Path) -> None:
    assert is_isolated(), "the Python client probes a public address when it starts"
    async with reader_of(set_up, tmp_path) as reader:
        await reader.run("rocketmq", PYTHONPATH=str(PYTHON_PACKAGES))
