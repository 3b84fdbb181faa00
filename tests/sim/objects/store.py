"""A simulated object store. A request is applied even if its caller has given up or died."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterable, AsyncIterator, Callable
from functools import partial
from typing import Any

from serverlib.runtime.object_store import ObjectInfo, ObjectNotFound, ObjectStoreError
from tests.sim.loop import SimLoop
from tests.sim.network import Host
from tests.sim.trace import Trace

LISTED_AT_ONCE = 10
MAX_LATE_S = 3.0
DOWN, FULL, DENYING = "down", "full", "denying"
SLOW_LISTING, UNRELIABLE, WRONG_BYTES = "slow listing", "unreliable", "wrong bytes"

LATE_WRITE = "object store: late put or delete"
LOST_RESPONSE = "object store: response lost"
DAMAGED_UPLOAD = "object store: upload damaged"
WRONG_READ = "object store: short or wrong read"
DENIED_READ = "object store: existing object denied"


class ObjectService:
    """The objects of one cluster, and the faults that are active."""

    def __init__(
        self, loop: SimLoop, chance: random.Random, trace: Trace, counts: Counter[str]
    ) -> None:
        self._loop = loop
        self._chance = chance
        self._trace = trace
        self._counts = counts
        self.delay_max_s = 0.002
        self.objects: dict[str, bytes] = {}
        self.damaged: set[str] = set()
        """The keys whose content is not what was sent."""
        self.faults: Counter[str] = Counter()
        self.late: list[Callable[[], object]] = []
        """The puts and deletes that were reported as failed, and will still be applied."""
        self.deletes_in_flight: Counter[str] = Counter()
        """The keys of the deletes that were sent, and have not arrived."""
        self.observers: list[Callable[[str], None]] = []
        """Called with the key of each object that was stored or deleted."""
        self.on_put: Callable[[Host], None] | None = None
        """Called once, when the next put is sent."""

    def is_whole(self, key: str) -> bool:
        return key in self.objects and key not in self.damaged

    def damage(self, key: str) -> None:
        """Lose an object, or flip one of its bits."""
        if self._chance.random() < 0.3:
            del self.objects[key]
        else:
            self.objects[key] = self._flipped(self.objects[key])
            self.damaged.add(key)

    def finish_late(self) -> None:
        """Apply the late requests now."""
        while self.late:
            self.late.pop(0)()

    # --- what requests do -------------------------------------------------------------------
    def put(self, key: str, content: bytes) -> None:
        if self.faults[FULL]:
            raise ObjectStoreError("the store is full")
        self.damaged.discard(key)
        if self._strikes(WRONG_BYTES, 0.4):
            self._counts[DAMAGED_UPLOAD] += 1
            content = self._flipped(content)
            self.damaged.add(key)
        self.objects[key] = content
        self._notify(key)

    def get(self, key: str, offset: int, length: int) -> bytes:
        if key not in self.objects or self._denies(key):
            self._counts[DENIED_READ] += key in self.objects
            raise ObjectNotFound(f"the store has no {key}")
        content = self.objects[key][offset : offset + length]
        # A second flip could undo the first.
        if content and key not in self.damaged and self._strikes(WRONG_BYTES, 0.2):
            self._counts[WRONG_READ] += 1
            is_short = self._chance.random() < 0.3
            end = self._chance.randrange(len(content))
            return content[:end] if is_short else self._flipped(content)
        return content

    def list(self, folder: str, after: str) -> tuple[ObjectInfo, ...]:
        keys = (key for key in self.objects if key.startswith(f"{folder}/") and key > after)
        shown = sorted(key for key in keys if not self._denies(key))[:LISTED_AT_ONCE]
        return tuple(ObjectInfo(key, len(self.objects[key])) for key in shown)

    def delete(self, key: str) -> None:
        if self.objects.pop(key, None) is not None:
            self._notify(key)

    def _notify(self, key: str) -> None:
        for observer in self.observers:
            observer(key)

    def _denies(self, key: str) -> bool:
        """A store that is starting has the marker before its other objects."""
        return self.faults[DENYING] > 0 and "/marker-" not in key

    def _strikes(self, fault: str, share: float) -> bool:
        return self.faults[fault] > 0 and self._chance.random() < share

    def _flipped(self, content: bytes) -> bytes:
        changed = bytearray(content)
        changed[self._chance.randrange(len(changed))] ^= 1 << self._chance.randrange(8)
        return bytes(changed)

    # --- how requests travel ----------------------------------------------------------------
    def call(self, host: Host, method: str, key: str, *arguments: Any) -> asyncio.Future[Any]:
        """Send a request. Its future completes in the caller's run queue, or never."""
        loop, chance = self._loop, self._chance
        response: asyncio.Future[Any] = loop.create_future()

        def settle(result: Any) -> None:
            if not response.done():
                is_error = isinstance(result, ObjectStoreError)
                (response.set_exception if is_error else response.set_result)(result)

        def reply(result: Any) -> None:
            loop.after(self._delay_s(), loop.call_in, host.context, settle, result)

        def fail() -> None:
            if chance.random() < 0.7:
                reply(ObjectStoreError(f"{method} {key}: the connection was closed"))

        def apply() -> Any:
            try:
                result = getattr(self, method)(key, *arguments)
            except ObjectStoreError as error:
                result = error
            outcome = type(result).__name__ if isinstance(result, ObjectStoreError) else "ok"
            self._trace.note(f"objects {host.name} {method} {key}", outcome)
            return result

        def arrive() -> None:
            if method == "delete":
                self.deletes_in_flight[key] -= 1
            if self.faults[DOWN]:
                fail()
            elif self._strikes(UNRELIABLE, 0.5 if method in ("put", "delete") else 0.1):
                self._mishandle(method, key, arguments, apply)
                fail()
            else:
                reply(apply())

        if method == "delete":
            self.deletes_in_flight[key] += 1
        if method == "put" and self.on_put is not None:
            strike, self.on_put = self.on_put, None
            loop.after(0.0, strike, host)
        is_slow = method == "list" and self.faults[SLOW_LISTING]
        loop.after(chance.uniform(0.3, 1.8) if is_slow else self._delay_s(), arrive)
        return response

    def _mishandle(
        self, method: str, key: str, arguments: tuple[Any, ...], apply: Callable[[], object]
    ) -> None:
        """Apply a request whose caller sees a failure: now, later, in part or not at all."""
        fate = self._chance.random()
        if fate < 0.3:
            self._counts[LOST_RESPONSE] += 1
            apply()
        elif fate < 0.8 and method in ("put", "delete"):
            late = partial(self._apply_unless_repeated, key, arguments, apply)
            self.late.append(late)
            self._loop.after(self._chance.uniform(0.1, MAX_LATE_S), self._apply_late, late)
        elif fate < 0.9 and method == "put":
            self.objects[f"{key}.part"] = arguments[0][:10]

    def _apply_unless_repeated(
        self, key: str, arguments: tuple[Any, ...], apply: Callable[[], object]
    ) -> None:
        """Skip a late put of what the store has, which could only damage a checked object."""
        if not (arguments and self.is_whole(key) and self.objects[key] == arguments[0]):
            apply()

    def _apply_late(self, apply: Callable[[], object]) -> None:
        if apply in self.late:
            self._counts[LATE_WRITE] += 1
            self.late.remove(apply)
            apply()

    def _delay_s(self) -> float:
        return self._chance.uniform(0.0005, self.delay_max_s)


class SimObjects:
    """The `ObjectStore` of one incarnation of a process."""

    location = "sim://objects"

    def __init__(self, service: ObjectService, host: Host) -> None:
        self._service = service
        self._host = host

    async def put(self, key: str, parts: AsyncIterable[bytes]) -> None:
        content = b"".join([part async for part in parts])
        await self._service.call(self._host, "put", key, content)

    async def get(self, key: str, offset: int, length: int) -> bytes:
        return await self._service.call(self._host, "get", key, offset, length)

    async def list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        after = ""
        while True:
            page = await self._service.call(self._host, "list", folder, after)
            for info in page:
                yield info
            if len(page) < LISTED_AT_ONCE:
                return
            after = page[-1].key

    async def folders(self, folder: str) -> tuple[str, ...]:
        below = [one.key.removeprefix(f"{folder}/") async for one in self.list(folder)]
        return tuple(sorted({key.partition("/")[0] for key in below if "/" in key}))

    async def delete(self, key: str) -> None:
        await self._service.call(self._host, "delete", key)
