"""An object store in memory, with faults that a test turns on."""

import asyncio
from collections import Counter

from serverlib.runtime.object_store import ObjectInfo, ObjectNotFound, ObjectStoreError


class MemoryObjects:
    location = "memory://objects"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.requests: Counter[str] = Counter()
        self.down = False
        self.responding = asyncio.Event()
        """Requests wait while this is clear."""
        self.responding.set()
        self.on_put = lambda key, content: content
        """Returns what is stored."""
        self.on_get = lambda key, content: content
        """Returns what the caller gets."""

    @property
    def ledgers(self) -> list[str]:
        """The keys of the objects of offloaded ledgers."""
        return sorted(key for key in self.objects if key.split("/")[1] == "ledgers")

    async def _request(self, method: str) -> None:
        self.requests[method] += 1
        await asyncio.sleep(0)
        await self.responding.wait()
        if self.down:
            raise ObjectStoreError(f"{self.location} is down")

    async def put(self, key, parts):
        content = b"".join([part async for part in parts])
        await self._request("put")
        self.objects[key] = self.on_put(key, content)

    async def get(self, key, offset, length):
        await self._request("get")
        if key not in self.objects:
            raise ObjectNotFound(f"{self.location} has no {key}")
        return self.on_get(key, self.objects[key][offset : offset + length])

    async def list(self, folder):
        await self._request("list")
        for key, content in [*self.objects.items()]:
            if key.startswith(f"{folder}/"):
                yield ObjectInfo(key, len(content))

    async def folders(self, folder):
        below = [one.key.removeprefix(f"{folder}/") async for one in self.list(folder)]
        return {key.partition("/")[0] for key in below if "/" in key}

    async def delete(self, key):
        await self._request("delete")
        self.objects.pop(key, None)


def flipped(content: bytes, at: int = 0) -> bytes:
    """Return the bytes with one bit changed."""
    changed = bytearray(content)
    changed[at] ^= 1
    return bytes(changed)
