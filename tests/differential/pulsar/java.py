"""Calls the Java client from Python, in one JVM for all runs."""

import asyncio
import atexit
import json
import subprocess
from collections.abc import Callable, Generator
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import cache
from itertools import count
from pathlib import Path
from threading import Thread
from typing import Any

from bench.peers.servers.pulsar import OPTIONS, download_server

PATIENCE_S = 60
"""How long a step waits for something that must happen."""
WITHOUT_LOGS = (
    "-Dslf4j.provider=org.slf4j.helpers.NOP_FallbackServiceProvider",
    "-Dslf4j.internal.verbosity=ERROR",
    "-Djava.util.logging.config.file=/dev/null",
)
MISTAKES = ("NoSuchMethodException", "IllegalAccessException", "IllegalArgumentException")


class JavaError(Exception):
    """The client threw an exception. The arguments are the name of its class and its text."""


@dataclass(frozen=True)
class Remote:
    """A Java object and a chain of calls on it, which run each time that it is awaited.

    The handle 0 is the run's `Driver`. A chain can also be an argument of a call.
    """

    run: str
    handle: int = 0
    calls: tuple[tuple[Any, ...], ...] = ()

    def __getattr__(self, method: str) -> Callable[..., Remote]:
        if method.startswith("_"):
            raise AttributeError(method)
        return lambda *arguments: replace(self, calls=(*self.calls, (method, *arguments)))

    def __await__(self) -> Generator[Any, None, Any]:
        return _jvm().evaluate(self).__await__()


class _Jvm:
    def __init__(self) -> None:
        command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx600m", *OPTIONS]
        command += [*WITHOUT_LOGS, "-cp", download_server()]
        self._process = subprocess.Popen(
            [*command, Path(__file__).with_name("Driver.java")],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        )
        self._numbers = count()
        self._waiting: dict[int, Future] = {}
        Thread(target=self._read, name="java", daemon=True).start()
        atexit.register(self._stop)

    def _stop(self) -> None:
        self._process.stdin.close()
        self._process.wait()

    def _read(self) -> None:
        with self._process.stdout as lines:
            for line in lines:
                future = self._waiting.pop(json.loads(line)["number"])
                if future.set_running_or_notify_cancel():
                    future.set_result(line)

    async def evaluate(self, chain: Remote) -> Any:
        def decode(fields: dict[str, Any]) -> Any:
            return Remote(chain.run, fields["handle"]) if "handle" in fields else fields

        number = next(self._numbers)
        future = Future()
        self._waiting[number] = future
        request = {"number": number, "run": chain.run, "chain": chain}
        print(json.dumps(request, default=vars), file=self._process.stdin, flush=True)
        async with asyncio.timeout(PATIENCE_S):
            response = json.loads(await asyncio.wrap_future(future), object_hook=decode)
        if error := response.get("error"):
            assert error[0] not in MISTAKES, error
            raise JavaError(*error)
        return response["value"]


_jvm = cache(_Jvm)
