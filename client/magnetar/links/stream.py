"""A stream of frames to a broker.

gRPC's errors are translated here, so that no other module of the SDK needs to know them.
"""

import asyncio
import weakref
from collections.abc import Callable
from typing import Any, NoReturn

from magnetar import __version__
from magnetar.concurrency.after_fork import grpc
from magnetar.concurrency.cancellations import cancellations
from magnetar.errors import (
    ConnectionFailed,
    MagnetarError,
    NotSupported,
    OperationTimeout,
    Unauthorized,
)
from magnetar.links.failure_texts import NO_ANSWER, REMEDY, failure_text
from magnetar.links.service_url import DEFAULT_PORT
from magnetar.links.trust import SERVER_NAME_VARIABLE, TRUST_VARIABLE
from magnetar.wire import broker_pb2 as pb

PROTOCOL_VERSION = 1
SERVICE = "/magnetar.v1.Broker/"
HELLO = pb.HelloRequest(
    protocol_version=PROTOCOL_VERSION, client_version=__version__
).SerializeToString()
LIST_BROKERS = pb.HelloRequest(
    protocol_version=PROTOCOL_VERSION, client_version=__version__, list_brokers=True
).SerializeToString()


class LinkLost(ConnectionFailed):
    """The connection failed without a response from a broker."""


class WrongPort(LinkLost):
    """The address leads to the wrong server or port.

    The server is not a broker, does not accept TLS, or presents a certificate for another host.
    """


class NoBroker(ConnectionFailed, NotSupported):
    """No address in the service URL belongs to a broker, so retrying would not help."""


def without_call[Error: BaseException](error: Error) -> Error:
    """Remove the traceback from an error of gRPC, because it refers to the call.

    As long as one of its calls is in memory, a closed channel keeps its connection or reconnects.
    """
    return error.with_traceback(None)


def when_done(call: Any, callback: Callable[[Any], object]) -> None:
    """Add a callback that does not keep the call in memory. It gets None if the call is gone.

    Older releases of grpcio bind each callback to the call, and keep it after the call has ended.
    Only the cycle collector would then free the call. See `without_call`.
    """
    if not isinstance(call, grpc.aio.Call):  # a substream
        call.add_done_callback(callback)
        return
    reference = weakref.ref(call)

    def ended(_proxy: object) -> None:
        callback(reference())

    type(call).add_done_callback(weakref.proxy(call), ended)


def translated(error: grpc.aio.AioRpcError, address: str) -> MagnetarError:
    without_call(error)
    code, details = error.code(), error.details() or error.code().name
    text = failure_text(address, details)
    if code in (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED):
        return Unauthorized(text)
    if code is grpc.StatusCode.UNIMPLEMENTED:
        return NotSupported(
            f"{address} lacks this call; if it is a Magnetar broker of an older release, upgrade it"
        )
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return OperationTimeout(f"no response from {address}")
    if "http1.x" in text:
        return WrongPort(
            f"{address} speaks HTTP/1, so it is a server's --http-port or another program; connect"
            f" to a broker's --port, by default {DEFAULT_PORT}"
        )
    if "WRONG_VERSION_NUMBER" in text:
        return WrongPort(
            f"{address} does not accept TLS connections; begin its URL with magnetar://, or use"
            " the broker's --tls-port or the port of the load balancer that terminates TLS"
        )
    if "Hostname Verification" in text or "is not in peer certificate" in text:
        return WrongPort(
            f"the certificate of {address} is for another host, so nothing was sent; connect with"
            " a name that is in the certificate, or set that name as tls_server_name or"
            f" {SERVER_NAME_VARIABLE}"
        )
    if "certificate has expired" in text:
        text += "; the broker's operator must renew it"
    elif "CERTIFICATE_VERIFY_FAILED" in text:
        text += (
            "; name the authority that signed it with tls_trust_certs_file_path,"
            f" {TRUST_VARIABLE}, or `magnetar --tls-trust-certs FILE COMMAND`"
        )
    return LinkLost(text)


def public(error: MagnetarError) -> MagnetarError:
    """Replace a LinkLost that leaves the SDK with its public class."""
    if not isinstance(error, LinkLost):
        return error
    return ConnectionFailed(f"{error}{REMEDY if NO_ANSWER in str(error) else ''}")


def cancelled(error: asyncio.CancelledError, address: str, before: int) -> BaseException:
    """Convert a cancellation to LinkLost if the channel was closed.

    Closing a channel cancels all calls on it. If the current task itself is being cancelled, the
    error is returned. `before` is the result of `cancellations` before the call was awaited.
    """
    without_call(error)
    if cancellations() > before:
        return error
    return LinkLost(f"{address}: the channel was closed")


async def responds(channel: grpc.aio.Channel, within_s: float) -> bool:
    """Return whether the broker responds to a call without credentials."""
    try:
        hello: Any = channel.unary_unary(SERVICE + "Hello")
        await hello(HELLO, timeout=within_s)
    except grpc.aio.AioRpcError as error:
        return isinstance(translated(error, address=""), Unauthorized)  # a proxy wants credentials
    except grpc.aio.UsageError:
        return False
    except asyncio.CancelledError as error:
        without_call(error)
        raise
    return True


class _EndedCall:
    """Replaces the call of an ended stream, which may stay in memory. See `without_call`."""

    def done(self) -> bool:
        return True

    def cancel(self) -> None:
        return

    async def read(self) -> NoReturn:
        raise asyncio.InvalidStateError

    async def write(self, _frame: bytes) -> NoReturn:
        raise asyncio.InvalidStateError


class Stream:
    """A bidirectional stream of frames.

    `read` and `write` raise ConnectionFailed once the stream has ended.
    """

    def __init__(self, call: Any, address: str, channel: grpc.aio.Channel) -> None:
        self._call = call
        self._channel = channel
        self.address = address
        self.relayed = False
        self.frames_read = 0

    @property
    def ended(self) -> bool:
        return bool(self._call.done())

    @property
    def broker_was_heard(self) -> bool:
        """Whether the stream's gRPC call has received any frame since the stream was opened."""
        return self.frames_read > 0

    def frames_of_call(self) -> int:
        """Return how many frames the stream's gRPC call has received, for any of its streams."""
        return self.frames_read

    @property
    def broker_waited_s(self) -> float:
        """How long the broker's frames in this stream have waited for a link that delivers."""
        return 0.0

    async def broker_responds(self, within_s: float) -> bool:
        """Return whether the broker responds to a separate call on the same connection."""
        return await responds(self._channel, within_s)

    async def write(self, frame: bytes) -> None:
        """Send a frame, and wait until the transport has accepted it."""
        before = cancellations()
        try:
            await self._call.write(frame)
        except grpc.aio.AioRpcError as error:
            raise translated(error, self.address) from error
        except asyncio.InvalidStateError as error:
            raise LinkLost(f"{self.address}: the stream has ended") from without_call(error)
        except asyncio.CancelledError as error:
            raise cancelled(error, self.address, before) from None

    async def read(self) -> bytes:
        """Wait for the next frame."""
        before = cancellations()
        try:
            frame = await self._call.read()
        except grpc.aio.AioRpcError as error:
            self.close()
            raise translated(error, self.address) from error
        except asyncio.InvalidStateError as error:
            raise LinkLost(f"{self.address}: the stream has ended") from error
        except asyncio.CancelledError as error:
            self.close()
            raise cancelled(error, self.address, before) from None
        if not isinstance(frame, bytes):
            self.close()
            raise LinkLost(f"{self.address}: the broker closed the stream")
        self.frames_read += 1
        return frame

    async def read_forever(self, handle: Callable[[bytes], None]) -> NoReturn:
        """Pass each frame to `handle`, until that raises an error or the stream ends."""
        while True:
            handle(await self.read())

    def close(self) -> None:
        """Cancel the stream."""
        self._call.cancel()
        self._call = _EndedCall()
