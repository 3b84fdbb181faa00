"""Pagination of a namespace's topic list."""

import fnmatch
import re
from collections.abc import Iterable

from broker.access.context import require_principal
from broker.access.control import AccessControl, TopicFilter
from broker.access.rules import namespace_resource
from broker.service.administration.limits import PAGE_ITEMS, PAGE_ITEMS_MAX, PATTERN_CHARACTERS
from magnetar.admin.topic_values import TopicPage, TopicSummary
from magnetar.errors import InvalidArgument
from magnetar.topic import check_name


def page_of(
    topics: Iterable[TopicSummary],
    namespace: str,
    pattern: str,
    page_size: int,
    page: str,
    is_visible: TopicFilter | None = None,
) -> TopicPage:
    """Return one page of the namespace's topics that match `pattern`, sorted by name.

    `page` is the last topic name of the previous page. Raises InvalidArgument.
    """
    matches = check_page(pattern, page_size)

    def is_wanted(name: str) -> bool:
        _, _, rest = name.partition("://")
        local = rest.removeprefix(f"{namespace}/")
        return name > page and local != rest and (matches is None or bool(matches.match(local)))

    found = sorted((one for one in topics if is_wanted(one.name)), key=lambda one: one.name)
    if is_visible is not None:
        found = [one for one in found if is_visible(one.name)]
    shown = tuple(found[: page_size or PAGE_ITEMS])
    return TopicPage(shown, shown[-1].name if len(found) > len(shown) else "")


async def topic_filter(access: AccessControl, namespace: str) -> TopicFilter | None:
    """Return which topics the current principal may see in a list, or None for all."""
    if not access.on:
        return None
    return await access.topic_filter(require_principal(), namespace_resource(namespace))


def joined(pages: Iterable[TopicPage], page_size: int) -> TopicPage:
    """Merge several pages of topics into one page without duplicates.

    All the pages must have been requested with the same page token.
    """
    found: dict[str, TopicSummary] = {}
    is_more = False
    for page in pages:
        found |= {one.name: one for one in page.topics}
        is_more = is_more or bool(page.next_page)
    names = sorted(found)
    shown = names[: page_size or PAGE_ITEMS]
    is_more = is_more or len(names) > len(shown)
    return TopicPage(tuple(found[name] for name in shown), shown[-1] if is_more else "")


def check_page(pattern: str, page_size: int) -> re.Pattern[str] | None:
    """Validate the arguments of a topic listing, and return the compiled glob pattern.

    Return None if `pattern` is empty. Raises InvalidArgument.
    """
    if not 0 <= page_size <= PAGE_ITEMS_MAX:
        raise InvalidArgument(f"page_size must be between 1 and {PAGE_ITEMS_MAX:,}")
    if not pattern:
        return None
    if len(pattern) > PATTERN_CHARACTERS:
        raise InvalidArgument(f"the pattern is longer than {PATTERN_CHARACTERS:,} characters")
    # A client cannot make matching slow, because this expression does not backtrack over `*`.
    return re.compile(fnmatch.translate(pattern))


def check_scope(tenant: str, namespace: str) -> None:
    """Check the optional tenant and tenant/namespace that narrow a list. Raises InvalidArgument."""
    if tenant:
        check_name(tenant, "tenant")
    if namespace and tenant not in ("", split_namespace(namespace)[0]):
        raise InvalidArgument(
            f"the namespace {namespace} is not in the tenant {tenant!r}; give only one of them"
        )


def split_namespace(namespace: str) -> tuple[str, str]:
    """Split "tenant/namespace" into its two names. Raises InvalidArgument."""
    tenant, separator, name = namespace.partition("/")
    if not separator:
        raise InvalidArgument(f"invalid namespace {namespace!r}: expected tenant/namespace")
    check_name(tenant, "tenant")
    check_name(name, "namespace")
    return tenant, name
