"""The guards of topics and schemas, and the deletion of their empty buckets (M21).

A bucket's version reveals that a node below it was deleted. That version restarts at 0 if the
bucket itself is deleted and recreated. So buckets are deleted only after the version of their
tree's root, such as `/topics`, was increased, and every write checks that version too.
"""

from collections.abc import Sequence
from functools import partial
from weakref import WeakKeyDictionary

from metadata.batching import in_batches
from metadata.store import Guard, MetadataStore, child_names, parent_of

_roots: WeakKeyDictionary[MetadataStore, dict[str, Guard]] = WeakKeyDictionary()
"""The versions of the roots, as each session last saw them."""


async def read_guard(store: MetadataStore, bucket: str, *, reuse_root: bool = False) -> Guard:
    """Return the guard for a node of the bucket that is read afterwards. Raises NotFound.

    `reuse_root` saves a read. An outdated version of the root only makes the write fail.
    """
    roots = _roots.setdefault(store, {})
    root = bucket[: bucket.index("/", 1)]
    if not (reuse_root and root in roots):
        roots[root] = Guard(root, (await store.get(root)).version)
    outer = roots[root]
    return Guard(bucket, (await store.get(bucket)).version, outer=outer)


async def delete_empty_buckets(store: MetadataStore, root: str, buckets: Sequence[str]) -> None:
    """Delete those of a tree's buckets that are empty.

    Every writer in the tree must then repeat its next write, so pause between two calls. Raises
    MetadataError, also if another process changes the buckets meanwhile.
    """
    # The first write stops other deletions of buckets, so the versions below cannot restart.
    root_version = await store.put(root, b"", (await store.get(root)).version)
    nodes = in_batches(store.get, [*buckets, *dict.fromkeys(map(parent_of, buckets))])
    versions = {path: node.version async for path, node in nodes}
    listed = in_batches(partial(child_names, store), buckets)
    empty = [bucket async for bucket, names in listed if not names]
    # The second stops everyone who has read a node that these buckets once had.
    outer = Guard(root, await store.put(root, b"", root_version))
    _roots.setdefault(store, {})[root] = outer
    for bucket in empty:
        folder = parent_of(bucket)
        await store.delete(bucket, versions[bucket], Guard(folder, versions[folder], outer=outer))
        versions[folder] += 1
