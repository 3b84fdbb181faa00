"""Finds the owners for this broker's links, and accepts the links of any broker."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from broker.cluster.catalog.topic_lifecycle import TopicLifecycle
from broker.cluster.links.link_pb2 import Open, Response
from broker.cluster.links.session import Acceptor, Handler, LinkSession, Respond
from broker.cluster.links.unencoded import Unencoded
from broker.cluster.topic_locator import TopicLocator
from magnetar.errors import (
    ConnectionFailed,
    InvalidArgument,
    NotSupported,
    ResourceExists,
    TopicNotFound,
)
from magnetar.topic import TopicName


class LinkServer:
    """Names the owner to which a link connects, and passes incoming links to their features."""

    def __init__(self, locator: TopicLocator, lifecycle: TopicLifecycle) -> None:
        self.locator = locator
        self._lifecycle = lifecycle
        self._acceptors: dict[str, Acceptor] = {}

    def register(self, field: str, acceptor: Acceptor) -> None:
        """Pass the links whose `Open` has a value in `field` to a feature's acceptor."""
        if field in self._acceptors or field not in Open.DESCRIPTOR.fields_by_name:
            raise ValueError(f"{field!r} is not an unused field of Open; add one to link.proto")
        self._acceptors[field] = acceptor

    async def owner_of(self, name: TopicName, unreachable: str, *, create: bool) -> str:
        """Return the owner's address, or "" for this broker, which may take the topic over.

        `unreachable` is an address to which the link has failed to connect, or "". Raises
        TopicNotFound if the topic is missing and `create` is false.
        """
        self.locator.membership.check_serving()
        lookup = partial(self.locator.lookup, name, unreachable, must_exist=True, load=True)
        try:
            found = await lookup(create=True)
        except TopicNotFound:
            if not create:
                raise
            await self._lifecycle.resume_deletion(name)
            with suppress(ResourceExists):
                await self.locator.catalog.create_topic(name)
            try:
                found = await lookup(create=True)
            except TopicNotFound as error:
                raise ConnectionFailed(f"cannot create {name.full} yet: {error}") from None
        if found.partitions:
            raise (InvalidArgument if create else TopicNotFound)(
                f"{name.full} is partitioned, so it cannot be a queue or store MQTT messages; use"
                " another name"
            )
        return "" if found.here else found.owner_address

    def accept(self, send: Callable[[Response], None]) -> LinkSession:
        """Start the owner's end of another broker's stream, whose first request is an `Open`."""

        def respond(response: Response | Unencoded) -> None:
            send(response if isinstance(response, Response) else response.encode())

        return LinkSession(respond, self._open)

    def accept_own(self, respond: Respond) -> LinkSession:
        """Accept a link of this broker. Responses arrive in a later turn of the event loop."""
        loop = asyncio.get_running_loop()

        def respond_soon(response: Response | Unencoded) -> None:
            loop.call_soon(respond, response)

        return LinkSession(respond_soon, self._open, is_own=True)

    async def _open(self, request: Open, session: LinkSession) -> Handler:
        self.locator.membership.check_serving()
        for field, acceptor in self._acceptors.items():
            if getattr(request, field):
                return await acceptor(request, session)
        raise NotSupported("the topic's owner does not know this kind of link; upgrade it")
