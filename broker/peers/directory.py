"""This cluster's name and its peer clusters, kept up to date by a watch on the metadata store."""

import asyncio
import logging
from collections.abc import Callable, Collection
from typing import Final

from broker.api.requests import NotPermitted
from magnetar.errors import InvalidArgument, MagnetarError
from magnetar.runtime.clock import Clock
from metadata.peers import PeerRepository, PeersRecord
from metadata.store import Cancel, MetadataStore

RETRY_S: Final = 1.0
CALL_S: Final = 5.0
"""The timeout of a call to a peer cluster.

It is well below the timeout of the admin request that causes the call.
"""

_log = logging.getLogger(__name__)


class PeerDirectory:
    """A cached list of the peer clusters that are registered in the metadata store.

    Call `refresh` once to load the list, and then `run` to keep it up to date. While the store is
    unavailable, the cached list stays in use.
    """

    def __init__(self, store: MetadataStore, clock: Clock) -> None:
        self._repository = PeerRepository(store)
        self._clock = clock
        self._callbacks: list[Callable[[], None]] = []
        self._reading = asyncio.Lock()
        self.record = PeersRecord()

    @property
    def own_name(self) -> str:
        return self.record.own_name

    @property
    def names(self) -> Collection[str]:
        """The names of the peers."""
        return self.record.peers.keys()

    def check_link(self, sender: str, receiver: str) -> None:
        """Raise unless `receiver` is this cluster and `sender` is a registered peer cluster."""
        if receiver != self.own_name:
            raise InvalidArgument(
                f"the cluster at this address is {self.own_name}, not {receiver}; correct the"
                " address with `magnetar admin clusters update`"
            )
        if sender not in self.names:
            raise NotPermitted(
                f"cluster {self.own_name} has no peer {sender}; register {sender} in cluster"
                f" {self.own_name} with `magnetar admin clusters create`"
            )

    def on_change(self, callback: Callable[[], None]) -> Cancel:
        self._callbacks.append(callback)

        def cancel() -> None:
            self._callbacks = [one for one in self._callbacks if one is not callback]

        return cancel

    async def refresh(self) -> None:
        """Read the list of peer clusters, and run the callbacks if it has changed.

        Raises MetadataError.
        """
        async with self._reading:
            record, _ = await self._repository.get()
        if record != self.record:
            self.record = record
            for callback in [*self._callbacks]:
                callback()

    async def run(self) -> None:
        changed = asyncio.Event()
        cancel = self._repository.watch(changed.set)
        try:
            while True:
                changed.clear()
                try:
                    await self.refresh()
                except MagnetarError as error:
                    _log.debug("the list of peers could not be read: %s", error)
                    await self._clock.sleep(RETRY_S)
                else:
                    await changed.wait()
        finally:
            cancel()
