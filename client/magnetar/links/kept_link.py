"""The base class of producers and consumers. It reconnects whenever the stream is lost."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, ClassVar, NoReturn

from magnetar.concurrency.together import last_chance, until_one_fails
from magnetar.errors import AlreadyClosed, MagnetarError, TopicMoved
from magnetar.links.connection import Connections
from magnetar.links.keep_alive import KeepAlive
from magnetar.links.stream import Stream


class KeptLink(ABC):
    """Keeps a stream to a topic's owner open, until `_stop` is called or a permanent error
    occurs.
    """

    _kind: ClassVar[str]
    """The noun for this object in error messages, such as "producer"."""
    _retryable_errors: ClassVar[tuple[type[MagnetarError], ...]]
    """The errors after which a new stream is opened."""
    _cancellation_note: ClassVar[str] = ""
    """Text appended to the error that is raised after the background task was cancelled."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._event_loop = connections.event_loop
        self._cluster: int | None = None
        """The value of `Sites.cluster_of` when the latest stream was opened.

        If the current value differs, the topic has since failed over to another cluster.
        """
        self._stream: Stream | None = None
        self._task: asyncio.Task[None] | None = None
        self._waker: asyncio.Future[None] | None = None
        """The future on which the stream's writing task waits while it has nothing to send."""
        self._end: MagnetarError | None = None
        self._moved_to = ""
        self._detached = asyncio.Event()
        """Set when the broker has confirmed the close, or the stream was lost."""
        self._keep_alive = KeepAlive(connections.clock, self._wake)

    @property
    def closed(self) -> bool:
        """Whether this producer, consumer or reader was closed, or stopped by a permanent error."""
        return self._end is not None

    @property
    def is_connected(self) -> bool:
        """Whether this producer, consumer or reader is connected to its topic's broker now."""
        return self._stream is not None

    @abstractmethod
    async def _reconnect(self) -> Stream:
        """Open the next stream, however long it takes."""

    @abstractmethod
    def _serve(self, stream: Stream) -> tuple[Coroutine[Any, Any, NoReturn], ...]:
        """Return the coroutines that read and write the stream. If one fails, all are cancelled."""

    @abstractmethod
    def _drop_link(self) -> None:
        """Close the stream, and remember what must be resent on the next stream."""

    @abstractmethod
    def _was_last_stream(self, error: MagnetarError) -> bool:
        """Return whether the stream ended in an orderly close, so that no new stream is needed."""

    @property
    @abstractmethod
    def _progress(self) -> object:
        """A value that changes whenever the stream makes progress with messages.

        If a stream made progress before it was lost, the client reconnects without a backoff.
        """

    @abstractmethod
    async def _finish_pending(self) -> None:
        """Finish pending work when the program exits."""

    @abstractmethod
    def _wake(self) -> None:
        """Wake the task that writes to the stream, so that it checks for data to send."""

    def _enter_cluster(self, topic: str) -> bool:
        """Record which cluster serves the topic now.

        Return True if the previous stream was connected to a different cluster.
        """
        before, self._cluster = self._cluster, self._connections.sites.cluster_of(topic)
        return before not in (None, self._cluster)

    def _new_owner(self, topic: str) -> str:
        """Return the address of the topic's new owner, as reported by its previous owner.

        Returns "" if no new owner was reported, or if the client has since failed over to another
        cluster.
        """
        return self._moved_to if self._cluster == self._connections.sites.cluster_of(topic) else ""

    def _start_task(self, name: str) -> None:
        """Start the background task that serves and replaces the stream."""
        self._task = asyncio.get_running_loop().create_task(self._run(), name=name)

    async def _run(self) -> None:
        try:
            await self._serve_streams()
        except asyncio.CancelledError:
            if self._task is None:
                raise  # `_stop` cancelled it
            self._drop_link()
            try:
                await last_chance(self._serve_streams(), self._finish_pending())
            finally:
                self._finish(
                    AlreadyClosed(
                        f"the {self._kind}'s task was cancelled, for example by the end of"
                        f" asyncio.run{self._cancellation_note}"
                    )
                )
            raise
        except MagnetarError as error:
            self._finish(error)
        except (Exception, SystemExit) as error:
            self._finish(MagnetarError(f"the {self._kind} failed: {error!r}"))
            raise

    async def _serve_streams(self) -> None:
        backoff = self._connections.retries.backoff()
        while True:
            if self._stream is None:
                self._stream = await self._reconnect()
            before, relayed = self._progress, self._stream.relayed
            error = await until_one_fails(
                *self._serve(self._stream), *self._keep_alive.watch(self._stream)
            )
            self._drop_link()
            if self._was_last_stream(error):
                return
            if not isinstance(error, self._retryable_errors):
                raise error
            moved_to = error.owner_address if isinstance(error, TopicMoved) else ""
            # A relayed address is valid only in the relaying broker's network.
            self._moved_to = "" if relayed else moved_to
            if moved_to or self._progress != before:
                backoff.reset()
            else:
                await self._connections.clock.sleep(backoff.next_s())

    async def _until_woken(self) -> None:
        """Wait until `_wake` is called. The stream's writing task does this when it is idle."""
        self._waker = asyncio.get_running_loop().create_future()
        try:
            await self._waker
        finally:
            self._waker = None

    async def _stop(self) -> None:
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        self._finish(AlreadyClosed(f"the {self._kind} is closed"))

    def _finish(self, error: MagnetarError) -> None:
        """Close the link permanently. Later operations on the link raise `error`.

        If the link is already closed, its earlier error is kept.
        """
        if self._end is None:
            self._end = error
        if self._stream is not None:
            self._stream.close()
            self._stream = None
        self._detached.set()
