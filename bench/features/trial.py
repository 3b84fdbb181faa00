"""A row of the benchmark, and one timed run of it."""

import os
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum
from random import Random
from typing import Any, Final

from bench.percentiles import Figures
from bench.usage import processor_s
from magnetar import AuthenticationToken, Client

HOST: Final = "127.0.0.1"
KB: Final = 1_024
MB: Final = KB * KB
WAIT_S: Final = 30
WAIT_MS: Final = WAIT_S * 1_000
BACKLOG_LIMIT_S: Final = 5.0
QUIET_S: Final = 0.03
QUIET_SHARE: Final = 0.15
MAX_QUIET_WAITS: Final = 30
_WORDS: Final = ["".join(Random(seed).choices("abcdefghijklmnop", k=7)) for seed in range(500)]
_TEXTS: Final = [" ".join(Random(seed).choices(_WORDS, k=128)).encode() for seed in range(256)]


def body(number: int, size_bytes: int = KB) -> bytes:
    """Return a payload of words, which compresses as text does."""
    text = _TEXTS[number & 255]
    return text[:size_bytes] if size_bytes <= KB else text * (size_bytes // KB)


class Setup(StrEnum):
    """The servers that a row runs on."""

    STANDALONE = "standalone"
    SECURED = "secured"
    """A standalone server with TLS and access control."""
    SITES = "sites"
    """Two standalone servers, of which the first replicates to the second."""
    CLUSTER = "cluster"
    SECURED_CLUSTER = "secured-cluster"
    RABBITMQ = "RabbitMQ"
    MOSQUITTO = "Mosquitto"


@dataclass(frozen=True, slots=True)
class Row:
    """A workload. `plain` names the row that does the same without the feature."""

    name: str
    plain: str | None
    run: Callable[[Trial], Coroutine[Any, Any, None] | None]
    unit: str = "message"
    setup: Setup = Setup.STANDALONE
    peer: Setup | None = None
    seconds: float = 0.5
    """The length of a run that has no backlog to work off."""


@dataclass(frozen=True, slots=True)
class Servers:
    """Running servers, and what their clients need to know."""

    pids: list[int]
    ports: dict[str, int]
    url: str = ""
    other_site_url: str = ""
    token: str = ""
    trust_certs: str = ""


@dataclass(slots=True)
class Trial:
    """One run of a row on a new topic. The row adds the units that it has done to `count`."""

    servers: Servers
    topic: str
    seconds: float
    count: int = 0
    figures: Figures = field(default_factory=dict)
    _began_s: float = 0.0

    def client(self) -> Client:
        if not (token := self.servers.token):
            return Client(self.servers.url)
        return Client(
            self.servers.url,
            authentication=AuthenticationToken(token),
            tls_trust_certs_file_path=self.servers.trust_certs,
        )

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Time the block, once the servers have finished the work of its preparation."""
        for _ in range(MAX_QUIET_WAITS):
            before_s = self._servers_s()
            time.sleep(QUIET_S)
            if self._servers_s() - before_s < QUIET_S * QUIET_SHARE:
                break
        servers_s, client_s = self._servers_s(), _client_s()
        self.count, self._began_s = 0, time.perf_counter()
        yield
        self.figures = {
            "per_s": round(self.count / (time.perf_counter() - self._began_s), 2),
            "server_us": round((self._servers_s() - servers_s) / self.count * 1e6, 2),
            "client_us": round((_client_s() - client_s) / self.count * 1e6, 2),
        }

    def goes_on(self, backlog: int | None = None) -> bool:
        """Return whether time is left. A backlog gets longer, so that no prefetch goes unused."""
        elapsed_s = time.perf_counter() - self._began_s
        if backlog is None:
            return elapsed_s < self.seconds
        return self.count < backlog and elapsed_s < BACKLOG_LIMIT_S

    def numbers(self, backlog: int | None = None) -> Iterator[int]:
        """Count units while the run goes on. A fast row reads the clock only now and then."""
        while self.count != backlog and (
            (self.count > 2_000 and self.count & 63) or self.goes_on(backlog)
        ):
            self.count += 1
            yield self.count - 1

    def _servers_s(self) -> float:
        return sum(map(processor_s, self.servers.pids))


def _client_s() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system
