"""A cluster that has only its metadata server."""

import secrets
from contextlib import asynccontextmanager

from magnetar.runtime.clock import SystemClock
from magnetar.runtime.network import Address
from metadata.cluster import initialize_cluster
from server.security import Security
from server.storage_parts import serve_metadata

ANY_PORT = Address("127.0.0.1", 0)


@asynccontextmanager
async def cluster(folder):
    async with serve_metadata(folder / "metadata", ANY_PORT, None) as announcement:
        url = f"served://{announcement.split()[-1]}"
        async with Security().session(url, None) as store:
            await initialize_cluster(store, random_bytes=secrets.token_bytes, clock=SystemClock())
            yield url, store
