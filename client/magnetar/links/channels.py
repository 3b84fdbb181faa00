"""gRPC channels to brokers, each with its own TCP connection.

Proxies limit the concurrent calls on one connection: nginx and AWS to 128, HAProxy to 100. A call
above the limit could wait forever. The pool therefore opens another connection when the existing
connections are full.
"""

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from magnetar.concurrency.after_fork import grpc, use_grpc
from magnetar.concurrency.real_threads import for_grpc
from magnetar.errors import InvalidArgument
from magnetar.links.service_url import ServiceUrl
from magnetar.links.stream import when_done
from magnetar.links.trust import SERVER_NAME_VARIABLE, ClientTls, trusted_roots
from magnetar.wire.options import CLIENT_OPTIONS, through_proxy
from magnetar.wire.user_agent import user_agent

PROXY_VARIABLE: Final = "MAGNETAR_HTTP_PROXY"
"""The environment variable that names the HTTP proxy. Other proxy variables are ignored."""
MAX_CALLS_PER_CONNECTION: Final = 90
CALLS_END_S: Final = 0.1
"""The longest time to wait for an unfinished gRPC call when the channels are closed."""

_log = logging.getLogger(__name__)
_open: WeakSet[Channels] = WeakSet()


class Channels:
    """The pool of gRPC channels of one client."""

    def __init__(self, url: ServiceUrl, tls: ClientTls) -> None:
        self.app_version = ""
        self._tls = tls
        self._url = url
        self._loop: asyncio.AbstractEventLoop | None = None
        self._credentials: grpc.ChannelCredentials | None = None
        self._by_address: dict[str, list[grpc.aio.Channel]] = {}
        self._calls: Counter[grpc.aio.Channel] = Counter()
        self._streams: dict[Any, grpc.aio.Channel] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._certificate = b""
        self._file_versions: object = None
        self._certificates: WeakKeyDictionary[grpc.aio.Channel, bytes] = WeakKeyDictionary()
        self._retired: set[grpc.aio.Channel] = set()
        """Channels that take no new calls. Each is closed when its last call ends."""

    def certificate(self) -> bytes:
        """Return the client certificate for new connections, or empty bytes if there is none."""
        if self._url.tls and self._tls.certificate:
            with suppress(OSError, InvalidArgument):  # mid-renewal: keep the previous one
                versions = [
                    (status.st_mtime_ns, status.st_size, status.st_ino)
                    for status in map(
                        os.stat, (self._tls.certificate, self._tls.key or self._tls.certificate)
                    )
                ]
                if versions != self._file_versions:
                    self._certificate = self._tls.key_and_chain()[1] or b""
                    self._file_versions = versions
        return self._certificate

    def certificate_of(self, channel: grpc.aio.Channel) -> bytes:
        return self._certificates.get(channel, b"")

    def known(self, address: str) -> grpc.aio.Channel | None:
        """Return a channel to the address that has capacity for another call.

        Returns None if the address has no channel yet, or only channels with an outdated
        certificate.
        """
        channels = self._by_address.get(address)
        if channels is None:
            return None
        if self.certificate_of(channels[0]) != self.certificate():
            self.retire(address)
            return None
        for channel in channels:
            if self._calls[channel] < MAX_CALLS_PER_CONNECTION:
                return channel
        channels.append(self.open(address))
        return channels[-1]

    def is_connected(self, address: str) -> bool:
        return any(map(is_ready, self._by_address.get(address, ())))

    def retire(self, address: str) -> None:
        """Use new channels for further calls to the address. Running calls continue."""
        for channel in self._by_address.pop(address, ()):
            self._retire(channel)

    def open(self, address: str) -> grpc.aio.Channel:
        """Create a channel, which the caller must pass to `keep` or `close_soon`.

        Raises InvalidArgument for invalid TLS files or an invalid proxy URL.
        """
        use_grpc(self)
        self._loop = asyncio.get_running_loop()
        _open.add(self)
        logging.getLogger("asyncio").addFilter(_is_no_spurious_wakeup)
        proxy = os.environ.get(PROXY_VARIABLE)
        options = through_proxy(proxy) if proxy else CLIENT_OPTIONS
        options = (*options, ("grpc.primary_user_agent", user_agent(self.app_version)))
        with for_grpc(grpc):
            if not self._url.tls:
                return grpc.aio.insecure_channel(address, options=options)
            server_name = self._tls.server_name or os.environ.get(SERVER_NAME_VARIABLE)
            if server_name and address in self._url.all_addresses:
                options = (*options, ("grpc.ssl_target_name_override", server_name))
            certificate = self.certificate()
            channel = grpc.aio.secure_channel(address, self._read_credentials(), options=options)
            self._certificates[channel] = certificate
            return channel

    def _read_credentials(self) -> grpc.ChannelCredentials:
        """Read the TLS files. If they are invalid, return the last valid credentials.

        The files may be invalid for a moment while they are being renewed, which must not make a
        reconnect fail.
        """
        try:
            self._credentials = grpc.ssl_channel_credentials(
                trusted_roots(self._tls.trust_certs), *self._tls.key_and_chain()
            )
        except InvalidArgument as error:
            if self._credentials is None:
                raise
            _log.warning("keeping the previous TLS certificate: %s", error)
        return self._credentials

    def keep(self, address: str, channel: grpc.aio.Channel) -> grpc.aio.Channel:
        """Add a new channel to the pool, and return the channel to use.

        If another task has already added a channel for this address, `channel` is closed and the
        existing channel is returned.
        """
        kept = self._by_address.setdefault(address, [channel])[0]
        if kept is not channel:
            self.close_soon(channel)
        return kept

    def forget(self, address: str) -> None:
        """Replace the disconnected channels to an address after a failed call.

        The next call then opens a new channel instead of waiting for gRPC's own backoff. If the
        only channel is connected, it is replaced too, so that a load balancer can choose another
        broker. Running calls continue, so that an exclusive producer keeps its access.
        """
        channels = self._by_address.pop(address, [])
        connected = [one for one in channels if is_ready(one)]
        if connected and len(channels) == 1:
            self._retire(connected[0])
        elif connected:
            self._by_address[address] = connected
        for channel in channels:
            if channel not in connected:
                self._retire(channel)

    @contextmanager
    def call(self, channel: grpc.aio.Channel) -> Iterator[None]:
        """Count a call towards the channel's limit of concurrent calls, until the block ends."""
        self._calls[channel] += 1
        try:
            yield
        finally:
            self._ended(channel)

    def stream(self, channel: grpc.aio.Channel, call: Any) -> Any:
        """Count a streaming call towards the channel's limit of concurrent calls, until the call
        ends.

        Returns `call`.
        """
        self._calls[channel] += 1
        self._streams[call] = channel
        when_done(call, self._stream_ended)
        return call

    def _stream_ended(self, call: Any) -> None:
        # After a failed write, gRPC can report the end twice.
        if (channel := self._streams.pop(call, None)) is not None:
            self._ended(channel)

    async def _close(self, channel: grpc.aio.Channel) -> None:
        # Older releases of grpcio leave the streams of a closed channel running.
        if self._calls[channel]:
            for call in [call for call, used in self._streams.items() if used is channel]:
                call.cancel()
        await channel.close()

    def _ended(self, channel: grpc.aio.Channel) -> None:
        self._calls[channel] -= 1
        if not self._calls[channel]:
            del self._calls[channel]
            self._close_if_retired(channel)

    def _retire(self, channel: grpc.aio.Channel) -> None:
        self._retired.add(channel)
        self._close_if_retired(channel)

    def _close_if_retired(self, channel: grpc.aio.Channel) -> None:
        if channel in self._retired and not self._calls[channel]:
            self._retired.remove(channel)
            self.close_soon(channel)

    def close_soon(self, channel: grpc.aio.Channel) -> None:
        """Close the channel and its streams in the background."""
        task = asyncio.get_running_loop().create_task(self._close(channel))
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Close all channels."""
        for address in list(self._by_address):
            for channel in self._by_address.pop(address):
                await self._close(channel)
        while self._retired:
            await self._close(self._retired.pop())
        for task in list(self._closing):
            await task
        if self in _open:
            _open.remove(self)
            await _calls_ended()


def _is_no_spurious_wakeup(record: logging.LogRecord) -> bool:
    """Filter out the traceback that older releases of grpcio log for nearly every event.

    They wake all event loops that use gRPC, and only the first finds something to read.
    """
    is_empty_read = record.exc_info and record.exc_info[0] is BlockingIOError
    return not (is_empty_read and "PollerCompletionQueue._handle_events" in str(record.msg))


def is_ready(channel: grpc.aio.Channel) -> bool:
    """Return whether the channel has a connection. If not, its next call opens one."""
    return channel.get_state() is grpc.ChannelConnectivity.READY


async def _calls_ended() -> None:
    """Wait until gRPC has finished the calls of closed channels.

    Without this wait, gRPC would finish the calls after this event loop has closed. A program that
    then starts another event loop would print "Event loop is closed".
    """
    loop = asyncio.get_running_loop()
    in_use = sum(one._calls.total() for one in list(_open) if one._loop is loop)
    while len(left := [task for task in asyncio.all_tasks() if _is_call(task)]) > in_use:
        done, _ = await asyncio.wait(left, timeout=CALLS_END_S, return_when=asyncio.FIRST_COMPLETED)
        if not done:
            return


def _is_call(task: asyncio.Task[Any]) -> bool:
    """Return whether the task is an internal gRPC task that waits for the end of a call."""
    return getattr(task.get_coro(), "__qualname__", "").startswith("_AioCall.")
