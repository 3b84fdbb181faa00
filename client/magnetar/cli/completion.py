"""Shell completion of names, such as topic names, which are fetched from the cluster.

Completion never prints an error. After a failure it just offers fewer names.
"""

import logging
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import typer

from magnetar.cli.saved_contexts import SavedContexts
from magnetar.errors import MagnetarError, ResourceNotFound, Unauthorized
from magnetar.topic import DEFAULT_NAMESPACE, DEFAULT_TENANT, TopicName

if TYPE_CHECKING:
    from magnetar.admin.sync import Admin

TIMEOUT_S: Final = 2.0
TOPICS_MAX: Final = 1_000
_PLAIN: Final = re.compile(r"[\w./:=@+-]*")
"""Matches names that are safe to offer, since shells insert completions without quoting."""


def _from_cluster(
    find: Callable[[Admin, str, typer.Context], Iterable[str]],
) -> Callable[[typer.Context, str], list[str]]:
    """Turn a function that finds names into a completion callback.

    The callback connects to the cluster. It then calls `find` with the administration API, the
    incomplete word and the command's context.
    """

    def complete(context: typer.Context, incomplete: str) -> list[str]:
        from magnetar.sync import Client

        url, found = context.params.get("url"), []
        if url and _PLAIN.fullmatch(incomplete):
            logging.disable()
            with suppress(MagnetarError), Client(url, operation_timeout_seconds=TIMEOUT_S) as one:
                found = [*find(one.admin, incomplete, context)]
        return [name for name in found if name.startswith(incomplete) and _PLAIN.fullmatch(name)]

    return complete


def _children(admin: Admin, typed: str, persistent: bool) -> list[str]:
    """Return the tenants, namespaces or topics that complete the typed text.

    Only the part after the last slash is completed. Tenants and namespaces end with "/".
    """
    parent, _, start = typed.rpartition("/")
    names: list[str] = []
    with suppress(Unauthorized, ResourceNotFound):
        if "/" in parent:
            page = admin.topics.list(parent, f"{start}*", page_size=TOPICS_MAX)
            found = (TopicName.parse(one.name) for one in page.topics)
            names = [f"{parent}/{one.local}" for one in found if one.persistent == persistent]
        else:
            listed = admin.namespaces.list(parent) if parent else admin.tenants.list()
            names = [f"{name}/" for name in listed]
    return [name for name in names if name.startswith(typed)]


def _descend(admin: Admin, typed: str, parts: int, persistent: bool = True) -> list[str]:
    """Return the completions of a partly typed name of the form tenant/namespace/topic.

    `parts` is 1 to complete up to the tenant, 2 up to the namespace, and 3 up to the topic.

    A shell adds a space after a single completion, which would end the name too early. So if only
    one tenant or namespace matches, the names inside it are returned instead.
    """
    found = _children(admin, typed, persistent)
    if len(found) == 1 and typed.count("/") + 1 < parts:
        return _descend(admin, found[0], parts, persistent) or found
    return found


@_from_cluster
def tenants(admin: Admin, _typed: str, _command: typer.Context) -> Iterable[str]:
    return admin.tenants.list()


@_from_cluster
def namespaces(admin: Admin, typed: str, _command: typer.Context) -> Iterator[str]:
    for name in _descend(admin, typed, 2):
        yield "/".join(name.split("/")[:2])


@_from_cluster
def topics(admin: Admin, typed: str, _command: typer.Context) -> Iterator[str]:
    domain, separator, path = typed.rpartition("://")
    if "/" not in typed:
        for name in _children(admin, f"{DEFAULT_TENANT}/{DEFAULT_NAMESPACE}/{typed}", True):
            yield name.rpartition("/")[2]
    for name in _descend(admin, path, 3, domain != "non-persistent"):
        yield f"{domain}{separator}{name}"


@_from_cluster
def subscriptions(admin: Admin, _typed: str, command: typer.Context) -> Iterable[str]:
    # While an option lacks its value, the parser leaves the arguments unassigned.
    topic = command.params.get("topic") or next(iter(command.args), "")
    return admin.subscriptions.list(topic) if topic else ()


def contexts() -> list[str]:
    """Return the names of the saved contexts."""
    with suppress(MagnetarError):
        return sorted(SavedContexts.read().contexts)
    return []
