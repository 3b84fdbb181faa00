"""Lists the servers in the format of Prometheus's file-based discovery."""

from ledger.repair.assembly import RepairParts
from metadata.brokers import BrokerRepository


async def scrape_targets(parts: RepairParts) -> list[dict[str, object]]:
    brokers, bookies = await BrokerRepository(parts.store).list(), await parts.bookies.list()
    addresses = {
        "magnetar-brokers": [one.admin_address for one in brokers],
        "magnetar-bookies": [one.admin_address for one in bookies],
    }
    return [
        {"labels": {"job": job}, "targets": [str(one) for one in own if one is not None]}
        for job, own in addresses.items()
    ]
