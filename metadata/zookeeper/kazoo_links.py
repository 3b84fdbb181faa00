"""Changes how kazoo connects, so that ZooKeeper sessions survive failures.

- kazoo waits the whole session timeout for each server, so one dead server can make the session
  expire. Here all servers are tried within a fraction of the timeout.
- kazoo's thread ends permanently after an unexpected error, such as a lack of file descriptors.
  Here it retries.
- kazoo does not report the negotiated session timeout. Here it is passed to a callback.
"""

import logging
import select
from collections.abc import Callable, Sequence
from typing import Any, Final

from magnetar.runtime.clock import Clock
from metadata.zookeeper.kazoo_lookups import KazooLookups

CONNECT_FRACTION: Final = 1 / 3
"""The fraction of the session timeout within which the client tries every ZooKeeper server once.

It is only a third, because noticing that the current server is unresponsive can take the other two
thirds.
"""
MIN_CONNECT_TIMEOUT_S: Final = 0.5

_log = logging.getLogger(__name__)


def _select(
    reading: Sequence[Any], writing: Sequence[Any], _errors: object, timeout_s: float
) -> tuple[list[Any], list[Any], list[Any]]:
    """Wait for sockets with `poll`, as a faster replacement for kazoo's `select`.

    kazoo's function opens and closes an epoll descriptor five times per request. The replacement
    assumes that no socket is in both `reading` and `writing`, which holds for kazoo.
    """
    poll = select.poll()
    for sockets, event in ((reading, select.POLLIN), (writing, select.POLLOUT)):
        for one in sockets:
            poll.register(one, event)
    ready = dict(poll.poll(max(timeout_s, 0) * 1000))
    readable = [one for one in reading if one.fileno() in ready]
    return readable, [one for one in writing if one.fileno() in ready], []


class KazooLinks:
    """Patches the methods with which a kazoo client connects.

    `retry_error` is the exception class that makes kazoo retry a connection. After each handshake,
    `negotiated(timeout_ms, sent_s)` is called in kazoo's thread. Its arguments are the granted
    session timeout and the send time of the handshake.
    """

    def __init__(
        self,
        client: Any,
        clock: Clock,
        session_timeout_s: Callable[[], float],
        negotiated: Callable[[int, float], None],
        retry_error: type[Exception],
    ) -> None:
        self._clock = clock
        self._session_timeout_s = session_timeout_s
        self._negotiated = negotiated
        self._retry_error = retry_error
        self._connection = connection = client._connection
        client.handler.select = _select
        self._servers = max(len(client.hosts), 1)
        self._lookups = KazooLookups(client)
        connection._expand_client_hosts = self._expand_and_count
        self._loop, connection._connect_loop = connection._connect_loop, self._try_every_server
        self._invoke, connection._invoke = connection._invoke, self._invoke_and_report
        self._connect, client.handler.create_connection = (
            client.handler.create_connection,
            self._connect_in_time,
        )

    @property
    def ended(self) -> bool:
        """Whether kazoo's connection thread has ended. Without this thread, the client cannot
        reconnect.
        """
        thread = self._connection._connection_routine
        return thread is not None and not thread.is_alive()

    def _share_s(self) -> float:
        return max(
            self._session_timeout_s() * CONNECT_FRACTION / self._servers, MIN_CONNECT_TIMEOUT_S
        )

    def _expand_and_count(self) -> list[tuple[str, str, int]]:
        """Resolve the ZooKeeper server names to addresses, and remember the number of addresses.

        One name may have several addresses.
        """
        found = self._lookups.resolve()
        self._servers = max(len(found), 1)
        return found

    def _connect_in_time(self, *arguments: Any, **named: Any) -> Any:
        named["timeout"] = min(named.get("timeout") or self._share_s(), self._share_s())
        return self._connect(*arguments, **named)

    def _try_every_server(self, retry: Any) -> Any:
        try:
            return self._loop(retry)
        except self._retry_error:
            raise
        except Exception as error:
            _log.warning("cannot connect to ZooKeeper, trying again: %r", error)
            raise self._retry_error(str(error)) from error

    def _invoke_and_report(self, timeout: float, request: Any, xid: int | None = None) -> Any:
        if type(request).__name__ != "Connect":
            return self._invoke(timeout, request, xid)
        # Creating a session takes a write by a quorum, resuming one only a read. A single server
        # gets two attempts, because it may ignore a connection that it accepted while starting.
        timeout_s = self._session_timeout_s()
        limit_s = self._share_s() if request.session_id else timeout_s / max(self._servers, 2)
        sent_s = self._clock.monotonic_s()
        outcome = self._invoke(min(timeout, limit_s), request, xid)
        self._negotiated(outcome[0].time_out, sent_s)
        return outcome
