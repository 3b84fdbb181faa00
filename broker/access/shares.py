"""Items grouped by their holder, which tells in constant time who holds the most."""

from collections import OrderedDict


class Shares[Item]:
    """The items of each holder, in the order in which they were added."""

    def __init__(self) -> None:
        self._items: dict[str, OrderedDict[Item, None]] = {}
        self._holders: dict[int, OrderedDict[str, None]] = {}
        """The holders by their number of items."""
        self.total = 0
        self.most = 0
        """The number of items of the largest holder."""

    def count(self, holder: str) -> int:
        return len(self._items.get(holder, ()))

    def add(self, holder: str, item: Item) -> None:
        """Add an item that the holder does not have."""
        items = self._items.setdefault(holder, OrderedDict())
        items[item] = None
        self._move(holder, len(items) - 1, len(items))

    def discard(self, holder: str, item: Item) -> None:
        if item in (items := self._items.get(holder) or OrderedDict()):
            del items[item]
            if not items:
                del self._items[holder]
            self._move(holder, len(items) + 1, len(items))

    def of_largest(self, *, newest: bool) -> Item:
        """Return the newest or the oldest item of the largest holder. There must be an item."""
        items = self._items[next(iter(self._holders[self.most]))]
        return next(reversed(items) if newest else iter(items))

    def _move(self, holder: str, before: int, after: int) -> None:
        self.total += after - before
        if before:
            del self._holders[before][holder]
            if not self._holders[before]:
                del self._holders[before]
        if after:
            self._holders.setdefault(after, OrderedDict())[holder] = None
        if after > self.most or self.most not in self._holders:
            self.most = after
