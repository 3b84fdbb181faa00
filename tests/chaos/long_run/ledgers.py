"""Checks all ledgers of a cluster whose brokers were killed."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress

from magnetar.errors import LedgerNotFound
from magnetar.runtime.clock import SystemClock
from magnetar.runtime.tcp import TcpNetwork
from metadata.ledgers import STATE_PROPERTIES, LedgerRepository, LedgerState
from metadata.open import open_store
from tests.server.commands import run


def check_ledgers(metadata_url: str, *options: str) -> dict:
    """Return the report of `fsck --repair`, which may have no finding but interrupted snapshots.

    A snapshot is written before its topic lists it (M4). A kill in between leaves an open state
    ledger with entries, which only an operator may delete (R21).
    """
    snapshots = asyncio.run(_open_state_ledgers(metadata_url))  # before fsck closes them
    _, printed, errors = run("fsck", "--metadata", metadata_url, "--repair", "-o", "json", *options)
    assert printed, errors
    report = json.loads(printed)
    for one in report["findings"]:
        assert one["problem"].startswith("no topic uses it; see its entries"), one
        assert one["ledger_id"] in snapshots, one
    return report


async def _open_state_ledgers(metadata_url: str) -> set[int]:
    store = await open_store(metadata_url, network=TcpNetwork(), clock=SystemClock())
    records, found = LedgerRepository(store), set()
    try:
        async for ledger_id in records.list():
            with suppress(LedgerNotFound):
                record, _ = await records.get(ledger_id)
                if record.properties == STATE_PROPERTIES and record.state is LedgerState.OPEN:
                    found.add(ledger_id)
    finally:
        await store.close()
    return found
