"""Checks this broker's object store for a diagnosis."""

import asyncio
from typing import Final

from broker.service.administration.clients.privacy import may_see_store
from broker.service.broker import Broker
from broker.service.doctor import offload_rules
from broker.service.doctor.findings import NOTE
from broker.service.doctor.server_rules import not_checked
from ledger.offload.failures import Failure
from magnetar.admin.inspection_values import Finding
from magnetar.errors import MetadataError
from metadata.offloads import ObjectStoreRepository
from metadata.store import MetadataStore
from serverlib.runtime.object_store import ObjectStoreError

STORE_TIMEOUT_S: Final = 1.5
"""Half of the time in which a broker must report its symptoms."""


async def store_findings(broker: Broker, metadata: MetadataStore) -> list[Finding]:
    """Read the cluster's marker, and return the problems of the broker's store."""
    name, offloading = broker.settings.broker_id, broker.parts.offloading
    shows_store = await may_see_store(broker.access)
    try:
        async with asyncio.timeout(STORE_TIMEOUT_S):
            if offloading is None:
                is_used = await ObjectStoreRepository(metadata).read() is not None
                return [offload_rules.store_missing(name)] if is_used else []
            await offloading.store.check_marker()
    except ObjectStoreError as error:
        return [offload_rules.store_unavailable(name, Failure.of(error).text(shows_store))]
    except (TimeoutError, MetadataError) as error:
        reason = str(error) or f"no response within {STORE_TIMEOUT_S:g} s"
        return [not_checked(f"the objects of broker {name}", reason, NOTE)] if offloading else []
    cleaner = offloading.cleaner
    findings = []
    if shows_store and cleaner.missing.confirmed:
        findings.append(offload_rules.objects_missing(cleaner.missing.confirmed))
    if cleaner.failure is not None:
        reason = cleaner.failure.text(shows_store)
        findings.append(offload_rules.deletions_failing(name, cleaner.pending, reason))
    return findings
