"""Moves the metadata of a stopped cluster to another store, or marks it as restored."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from ledger.backup.restore_checks import require_no_broker
from magnetar.concurrency.together import for_each
from magnetar.errors import AlreadyExists, InvalidArgument, NotFound, ResourceInUse
from magnetar.runtime.clock import Clock
from magnetar.runtime.small_files import is_present
from metadata import paths
from metadata.cas import create_settled
from metadata.cluster import read_cluster
from metadata.embedded.store import EmbeddedStore
from metadata.ledgers import decode_ledger, encode_ledger
from metadata.restorations import Restorations
from metadata.store import MetadataStore, child_names
from metadata.tenants import PoliciesRecord, PolicyRepository
from server.security import Security
from server.tools.export_file import Nodes
from server.tools.restore_plan import without_resumed_expiry
from tenants.policies import EXPIRY_SUSPENDED

_AT_ONCE: Final = 64


def session(options: Mapping[str, Any]) -> AbstractAsyncContextManager[MetadataStore]:
    """Open a session with the metadata store that the `--data` or `--metadata` option selects."""
    if options.get("data"):
        return _in_folder(Path(options["data"]))
    if not options["metadata"]:
        raise InvalidArgument("no metadata store was given; use --data FOLDER or --metadata URL")
    security = Security.of(options)
    return security.session(options["metadata"], security.load_tls())


@asynccontextmanager
async def _in_folder(data: Path) -> AsyncIterator[MetadataStore]:
    places = (data / "metadata", data)
    try:
        folder = next((one for one in places if is_present(one / "CURRENT")), None)
    except OSError as error:
        raise InvalidArgument(f"cannot read {error.filename}: {error.strerror}") from error
    if folder is None:
        raise InvalidArgument(
            f"{data} has no metadata; give the --data folder of `magnetar standalone` or"
            " `magnetar metadata`"
        )
    store = EmbeddedStore.open(folder)
    try:
        yield store.open_session()
    finally:
        await store.close()


async def export_nodes(store: MetadataStore) -> Nodes:
    """Read all metadata nodes of a stopped cluster.

    The nodes are not read as one snapshot, so changes during the read would make the result
    inconsistent. Raises ResourceInUse if the cluster is running, and NotFound if there is no
    cluster.
    """
    await read_cluster(store)
    await _require_stopped(store)
    nodes = await _read_all(store)
    await _require_stopped(store)
    return nodes


async def import_nodes(store: MetadataStore, nodes: Nodes) -> None:
    """Fill an empty store, or finish an interrupted import.

    Raises AlreadyExists, before writing anything, if the store has other content.
    """
    present = await _read_all(store)
    if other := [path for path, value in present.items() if nodes.get(path) != value]:
        raise AlreadyExists(
            f"cannot import: the target store already has other content, such as {min(other)};"
            " import into an unused chroot (zk://HOST/NAME), and do not run `magnetar cluster"
            " init` first"
        )

    async def create(path: str) -> None:
        await create_settled(store, path, nodes[path])

    def stage(path: str) -> tuple[bool, int]:
        """Return a sort key that puts parent nodes first and the cluster's record last.

        Servers refuse to start without the cluster's record. Because this record is written last,
        no server can start on a partial import.
        """
        return path == paths.CLUSTER, path.count("/")

    for _, some in groupby(sorted(nodes.keys() - present.keys(), key=stage), stage):
        await for_each(create, some, _AT_ONCE)


async def mark_restored(store: MetadataStore, clock: Clock) -> None:
    """Record a restore that no server can notice, because all disks went back together.

    Raises ResourceInUse if the cluster is running, and NotFound if there is no cluster.
    """
    await read_cluster(store)
    await _require_stopped(store)
    await Restorations(store).note_whole(clock.wall_ms())


def with_copies(nodes: Nodes, copies: int) -> Nodes:
    """Return the exported nodes, with each ledger's desired replication factor raised to `copies`.

    The bookies' automatic repair later adds the missing copies. Striped ledgers (ensemble larger
    than the write quorum) are left unchanged, because repair cannot add copies to them (R18).
    """
    changed = dict(nodes)
    for path, value in nodes.items():
        if value and path.startswith(f"{paths.LEDGERS}/"):
            ledger = decode_ledger(value)
            if ledger.ensemble_size == ledger.write_quorum and ledger.wanted_write_quorum < copies:
                changed[path] = encode_ledger(
                    replace(ledger, wanted_ensemble_size=copies, wanted_write_quorum=copies)
                )
    return changed


async def suspend_expiry(store: MetadataStore) -> None:
    """Suspend it for all topics. Raises ResourceInUse if brokers run, and NotFound."""
    await read_cluster(store)
    await require_no_broker(store)
    nodes: Nodes = {}
    for folder in (paths.TENANTS, paths.TOPIC_POLICIES):
        nodes |= await _read_all(store, folder)
    for path, value in without_resumed_expiry(nodes).items():
        await store.put(path, value, (await store.get(path)).version)
    repository = PolicyRepository(store)
    version: int | None = None
    try:
        record, version = await repository.get_cluster()
    except NotFound:
        record = PoliciesRecord()
    policies = {**record.policies, EXPIRY_SUSPENDED: True}
    await repository.put_cluster(replace(record, policies=policies), version)


async def _require_stopped(store: MetadataStore) -> None:
    running = [*await child_names(store, paths.BROKERS), *await child_names(store, paths.BOOKIES)]
    if running:
        raise ResourceInUse(
            "the cluster is still running (registered:"
            f" {', '.join(map(paths.decode_name, running))}); stop all brokers and bookies, then"
            " wait until their metadata sessions have ended. Keep the metadata service running"
            " meanwhile"
        )


async def _read_all(store: MetadataStore, folder: str = "") -> Nodes:
    nodes: Nodes = {}
    names = await (child_names(store, folder) if folder else store.children("/"))
    found = [path for name in names if (path := f"{folder}/{name}") != paths.ZOOKEEPER_OWN]

    async def read(path: str) -> None:
        nodes[path] = (await store.get(path)).value
        found.extend([f"{path}/{name}" for name in await store.children(path)])

    while level := found.copy():
        found.clear()
        await for_each(read, level, _AT_ONCE)
    return nodes
