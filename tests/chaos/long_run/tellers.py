"""Runs the chaos suite's transfers between accounts for a caller without an event loop."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

from magnetar import AuthenticationToken, Client
from tests.chaos.long_run.traffic import LIMIT_S
from tests.chaos.workload.transfers import Transfers


class Tellers:
    def __init__(self, url: str, token: str, folder: Path, stack: ExitStack) -> None:
        self._url, self._token = url, token
        self._transfers = Transfers(url, token, folder, LIMIT_S)
        stack.callback(self._transfers.close)
        asyncio.run(self._with_client(self._transfers.prepare))
        self.restart = self._transfers.start
        self.restart()

    async def _with_client(self, work):
        async with Client(self._url, authentication=AuthenticationToken(self._token)) as client:
            return await work(client)

    def wait_for_progress(self) -> None:
        asyncio.run(self._transfers.progress())

    def finish(self) -> None:
        for check in asyncio.run(self._with_client(self._transfers.finish)):
            print(check.claim)
            assert not check.violations
