"""Pagination.

In Pulsar's lists the body stays a plain list, and the `Link` header points to the next page. The
lists that span all brokers take a `PageQuery`, and have a `PageInfo` in their body.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple
from urllib.parse import urlencode

from broker.protocols.http.rest.models import Count, Model, Page
from magnetar.admin.pages import DEFAULT_LIMIT, PageRequest


class PageQuery(Model):
    """Selects one page of a list. A leading `-` in `sort` means descending order."""

    search: str = ""
    sort: str = ""
    offset: Count = 0
    limit: Count = DEFAULT_LIMIT

    def request(self) -> PageRequest:
        """Return the page. Raises InvalidArgument."""
        return PageRequest(self.search, self.sort, self.offset, self.limit)


class ScopedQuery(PageQuery):
    """A page of the cluster's rows, or of those of a tenant or of a tenant/namespace."""

    tenant: str = ""
    namespace: str = ""


class Listed(NamedTuple):
    """One page of a list. `link` is empty on the last page."""

    items: Collection[str]
    link: str


def next_part(query: Page, page: str) -> str:
    """Return the `Link` header that points to the next page of a list.

    `page` is the token of the next page. Return "" if the token is empty.
    """
    if not page:
        return ""
    wanted = query.model_copy(update={"page": page}).model_dump(by_alias=True)
    return f'<?{urlencode(wanted)}>; rel="next"'


def page_of(names: Iterable[str], query: Page) -> Listed:
    """Return one page of the sorted names, starting after the name in `query.page`."""
    rest = sorted(name for name in names if name > query.page)
    part = rest[: query.page_size]
    return Listed(part, next_part(query, part[-1] if len(rest) > len(part) else ""))
