"""Lists the cluster's brokers and bookies from the metadata."""

from magnetar.admin.values import BookieInfo, BrokerInfo
from metadata.bookie_marks import BookieMark, marks_of
from metadata.bookies import BookieRegistration, BookieRepository
from metadata.brokers import BrokerRegistration, BrokerRepository, leader_of
from metadata.store import MetadataStore


class ClusterMembers:
    """Lists brokers and bookies, reading the metadata on every call."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._brokers = BrokerRepository(store)
        self._bookies = BookieRepository(store)

    async def brokers(self) -> tuple[BrokerInfo, ...]:
        """Return the live brokers, sorted by id."""
        brokers = await self._brokers.list()
        leader = leader_of(brokers)
        return tuple(
            BrokerInfo(
                one.broker_id,
                str(one.address),
                "" if one.admin_address is None else str(one.admin_address),
                one.incarnation,
                one is leader,
                one.draining,
            )
            for one in brokers
        )

    async def registrations(self) -> list[BrokerRegistration]:
        """Return the registrations of the live brokers, sorted by id."""
        return await self._brokers.list()

    async def bookies(self) -> tuple[BookieInfo, ...]:
        """Return all bookies that ever joined the cluster, sorted by id. Bookies that are down are
        included.
        """
        alive = {one.bookie_id: one for one in await self._bookies.list()}
        names = sorted({*alive, *await self._bookies.known()})
        marks = await marks_of(self._store, (name for name in names if name not in alive))
        return tuple(bookie_info(name, alive.get(name), marks.get(name)) for name in names)


def bookie_info(name: str, found: BookieRegistration | None, mark: BookieMark | None) -> BookieInfo:
    if found is None:
        return BookieInfo(name, "down", "", "", "", last_address=mark.address if mark else "")
    return BookieInfo(
        name,
        "read-only" if found.read_only else "writable",
        str(found.address),
        "" if found.admin_address is None else str(found.admin_address),
        found.rack,
    )
