"""A session whose requests or responses can be lost."""

from collections.abc import Awaitable, Callable
from enum import Enum

from magnetar.errors import ConnectionLoss
from metadata.embedded.store import EmbeddedSession, EmbeddedStore
from metadata.store import Cancel, Guard, KnownVersion, Record, SessionState


class Fault(Enum):
    """The fate of one operation."""

    NONE = "succeeds"
    REQUEST_LOST = "request lost"
    RESPONSE_LOST = "applied, but response lost"


class FaultyStore:
    """A session that applies the queued `faults` to writes, and `read_faults` to reads."""

    def __init__(self, embedded: EmbeddedStore) -> None:
        self.session: EmbeddedSession = embedded.open_session()
        self.faults: list[Fault] = []
        self.read_faults: list[Fault] = []
        self.before_loss: Callable[[], Awaitable[None]] | None = None

    async def _with[T](self, faults: list[Fault], operation: Awaitable[T]) -> T:
        fault = faults.pop(0) if faults else Fault.NONE
        if fault is Fault.REQUEST_LOST:
            operation.close()  # type: ignore[attr-defined]
            raise ConnectionLoss("the test dropped the request")
        outcome = await operation
        if fault is Fault.RESPONSE_LOST:
            if self.before_loss is not None:
                await self.before_loss()
            raise ConnectionLoss("the test dropped the response")
        return outcome

    @property
    def session_id(self) -> int:
        return self.session.session_id

    @property
    def checks_outer_guards(self) -> bool:
        return True

    @property
    def session_timeout_s(self) -> float:
        return self.session.session_timeout_s

    @property
    def state(self) -> SessionState:
        return self.session.state

    def silence_s(self) -> float:
        return self.session.silence_s()

    def on_session(self, callback: Callable[[SessionState], None]) -> Cancel:
        return self.session.on_session(callback)

    def watch(
        self, path: str, callback: Callable[[], None], known: KnownVersion | None = None
    ) -> Cancel:
        return self.session.watch(path, callback, known)

    async def get(self, path: str) -> Record:
        return await self._with(self.read_faults, self.session.get(path))

    async def children(self, path: str) -> list[str]:
        return await self._with(self.read_faults, self.session.children(path))

    async def create(self, path: str, value: bytes, *, ephemeral: bool = False) -> int:
        creating = self.session.create(path, value, ephemeral=ephemeral)
        return await self._with(self.faults, creating)

    async def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> int:
        return await self._with(self.faults, self.session.put(path, value, version, guard))

    async def delete(
        self, path: str, version: int | None = None, guard: Guard | None = None
    ) -> None:
        await self._with(self.faults, self.session.delete(path, version, guard))

    async def close(self) -> None:
        await self.session.close()
