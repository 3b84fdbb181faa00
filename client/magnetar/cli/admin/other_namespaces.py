"""Tells a user who lists the default namespace that others have topics."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

from magnetar.errors import MagnetarError, ResourceNotFound, Unauthorized

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin

MAX_CHECKED: Final = 50
"""The maximum number of tenants, and of namespaces, to look into."""
MAX_NAMED: Final = 5


def other_namespaces_hint(admin: Admin, listed: str) -> str:
    """Return a clause that names other namespaces with topics, or "" if none is found."""
    found: list[str] = []
    with suppress(MagnetarError):  # the list itself has succeeded
        for namespace in islice(_namespaces(admin), MAX_CHECKED):
            with suppress(Unauthorized, ResourceNotFound):
                if namespace != listed and admin.topics.list(namespace, page_size=1).topics:
                    found.append(namespace)
            if len(found) > MAX_NAMED:
                break
    if not found:
        return ""
    named = ", ".join(found[:MAX_NAMED]) + (" and others" if len(found) > MAX_NAMED else "")
    return f"; there are topics in {named}, so try `magnetar admin topics list {found[0]}`"


def _namespaces(admin: Admin) -> Iterator[str]:
    for tenant in admin.tenants.list()[:MAX_CHECKED]:
        with suppress(Unauthorized, ResourceNotFound):
            yield from admin.namespaces.list(tenant)
