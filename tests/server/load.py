"""A producer that runs beside a test which restarts processes."""

import asyncio
import threading
import time

from tests.chaos.traffic import Traffic

TOPIC = "persistent://public/default/orders"
PROGRESS_LIMIT_S = 90


class Load(Traffic):
    """Traffic in a thread, so that it goes on while the test waits for a process."""

    def __init__(self, url: str, name: str) -> None:
        super().__init__(url, TOPIC, name)
        self._thread = threading.Thread(target=asyncio.run, args=[self.run()], daemon=True)
        self._thread.start()
        self.wait_for_progress()

    def wait_for_progress(self) -> None:
        wanted, deadline_s = self.sent + 100, time.monotonic() + PROGRESS_LIMIT_S
        while len(self.confirmed) < wanted:
            assert self._thread.is_alive() and time.monotonic() < deadline_s
            time.sleep(0.05)

    def __enter__(self) -> Load:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        self._thread.join()
