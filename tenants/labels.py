"""The descriptions, tags and properties of namespaces, and users' tags. They have no effect."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from magnetar.abridge import quoted
from magnetar.errors import InvalidArgument, NotFound
from metadata.store import MetadataStore
from metadata.tenants import NamespaceRecord, NamespaceRepository
from tenants.acls import split_namespace
from tenants.administration import change_in_order, namespace_not_found
from tenants.properties import PropertyChanges, changed_properties

MAX_DESCRIPTION_CHARACTERS: Final = 1_024
MAX_TAGS: Final = 32
MAX_TAG_CHARACTERS: Final = 128


def check_tags(tags: Sequence[str]) -> None:
    """Raise InvalidArgument if there are too many tags, or one is too long or not printable."""
    if len(tags) > MAX_TAGS or any(
        len(x) > MAX_TAG_CHARACTERS or not x.isprintable() for x in tags
    ):
        raise InvalidArgument(
            f"invalid tags {quoted(tags)}; use at most {MAX_TAGS} tags of up to"
            f" {MAX_TAG_CHARACTERS} printable characters"
        )


class Labels(NamedTuple):
    """A namespace's description and tags."""

    description: str = ""
    tags: tuple[str, ...] = ()


class LabelAdministration:
    """Manages the labels of a namespace, which is given as tenant/namespace."""

    def __init__(self, store: MetadataStore) -> None:
        self._store = store
        self._namespaces = NamespaceRepository(store)

    def check(self, labels: Labels) -> None:
        """Raise InvalidArgument for invalid labels."""
        check_tags(labels.tags)
        text = labels.description
        if len(text) > MAX_DESCRIPTION_CHARACTERS or text.encode(errors="replace").decode() != text:
            raise InvalidArgument(
                f"invalid description {quoted(text)}; use at most"
                f" {MAX_DESCRIPTION_CHARACTERS:,} characters of Unicode"
            )

    async def get(self, namespace: str) -> Labels:
        """Return the labels. Raises ResourceNotFound."""
        record, _ = await self._existing(namespace)
        return Labels(record.description, record.tags)

    async def set(self, namespace: str, labels: Labels) -> None:
        """Replace the labels. Raises ResourceNotFound, or the errors of `check`."""
        self.check(labels)

        async def attempt() -> None:
            record, version = await self._existing(namespace)
            changed = replace(record, description=labels.description, tags=labels.tags)
            if changed != record:
                await self._namespaces.update(changed, version)

        await change_in_order(self._store, attempt, f"namespace {namespace}")

    async def properties(self, namespace: str) -> dict[str, str]:
        """Return the properties. Raises ResourceNotFound."""
        record, _ = await self._existing(namespace)
        return dict(record.properties)

    async def set_properties(self, namespace: str, changes: PropertyChanges) -> dict[str, str]:
        """Change the named properties, and return all as they were before."""

        async def attempt() -> dict[str, str]:
            record, version = await self._existing(namespace)
            properties = changed_properties(record.properties, changes, "namespace")
            if properties != record.properties:
                await self._namespaces.update(replace(record, properties=properties), version)
            return dict(record.properties)

        return await change_in_order(self._store, attempt, f"namespace {namespace}")

    async def _existing(self, namespace: str) -> tuple[NamespaceRecord, int]:
        tenant, name = split_namespace(namespace)
        try:
            return await self._namespaces.get(tenant, name)
        except NotFound:
            raise namespace_not_found(tenant, name) from None
