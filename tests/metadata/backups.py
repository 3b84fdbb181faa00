"""Backs up and restores a metadata store."""

from metadata import paths
from metadata.embedded.store import EmbeddedStore
from metadata.store import MetadataStore, child_names

Nodes = dict[str, bytes]


async def copy_of(store: MetadataStore, path: str = "/") -> Nodes:
    """Return the persistent nodes below `path`, as a backup holds them."""
    nodes: Nodes = {}
    for name in await child_names(store, path):
        child = f"{path.rstrip('/')}/{name}"
        if child != paths.BOOKIES:
            nodes[child] = (await store.get(child)).value
            nodes |= await copy_of(store, child)
    return nodes


async def restored(backup: Nodes) -> EmbeddedStore:
    """Return a new store with the content of the backup."""
    store = EmbeddedStore.open(None)
    session = store.open_session()
    for path, value in sorted(backup.items()):
        if value:
            await session.create(path, value)
    return store
