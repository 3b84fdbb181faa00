"""Resolves the names of the ZooKeeper servers concurrently.

kazoo itself resolves the names one by one, and connects only after the last lookup. Looking up a
stopped container can take ten seconds to fail. That delay would make every process lose its
session.
"""

import logging
import random
import socket
from concurrent.futures import Future, wait
from threading import Thread
from typing import Any, Final

LOOKUP_TIMEOUT_S: Final = 0.2

Server = tuple[str, int]

_log = logging.getLogger(__name__)


class KazooLookups:
    """Resolves each server name in its own daemon thread, so that no lookup delays an exit."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._lookups: dict[Server, Future[None]] = {}
        self._known: dict[Server, list[str]] = {}

    def resolve(self) -> list[tuple[str, str, int]]:
        """Return (name, address, port) for each server.

        If a DNS lookup is slow, the previous result for that name is used.
        """
        servers: list[Server] = self._client.hosts
        started = [
            self._start(server)
            for server in servers
            if server not in self._lookups or self._lookups[server].done()
        ]
        wait(started, LOOKUP_TIMEOUT_S)
        found = [
            (host.strip(), address, port)
            for host, port in servers
            for address in self._known.get((host, port), ())
        ]
        if self._client.randomize_hosts:
            random.shuffle(found)
        return found

    def _start(self, server: Server) -> Future[None]:
        done: Future[None] = Future()
        Thread(target=self._look_up, args=(server, done), name="lookup", daemon=True).start()
        self._lookups[server] = done
        return done

    def _look_up(self, server: Server, done: Future[None]) -> None:
        host, port = server
        try:
            found = socket.getaddrinfo(host.strip(), port, 0, 0, socket.IPPROTO_TCP)
            self._known[server] = [str(address[0]) for *_, address in found]
        except (OSError, UnicodeError) as error:
            _log.warning("cannot resolve the ZooKeeper server %s: %s", host, error)
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                self._known.pop(server, None)
        finally:
            done.set_result(None)
