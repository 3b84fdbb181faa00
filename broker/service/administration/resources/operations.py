"""The operations behind `magnetar export` and `magnetar apply`. Neither changes anything."""

from collections.abc import Sequence, Sized

from broker.access.rules import Resource
from broker.service.administration.operation import reads
from broker.service.administration.resources.draft import Draft
from broker.service.administration.resources.exporting import export_page, export_scope
from broker.service.administration.resources.planning import make_plan
from broker.service.administration.resources.services import ResourceServices
from magnetar.admin.resource_document import PAGE_NAMES, Document
from magnetar.errors import InvalidArgument


class Resources:
    """Each part of a result needs the permission to read it, or to make its change."""

    def __init__(self, services: ResourceServices) -> None:
        self._services = services

    @reads("tenants.get")
    async def export(self, scope: Resource, names: Sequence[str]) -> object:
        """Return a scope's own section, or that of the topics or users with these names."""
        _check_page(names)
        if names:
            return await export_page(self._services, scope, names)
        return await export_scope(self._services, scope)

    @reads("tenants.get")
    async def plan(self, scope: Resource, document: Document) -> object:
        draft = Draft(self._services, scope, document)
        _check_page(draft.wanted.get("topics") or draft.wanted.get("users", ()))
        return await make_plan(draft)


def _check_page(names: Sized) -> None:
    if len(names) > PAGE_NAMES:
        raise InvalidArgument(f"the call has {len(names):,} names; send at most {PAGE_NAMES}")
