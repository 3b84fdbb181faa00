"""The blocking table view."""

from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, override

from magnetar.many_topics.table_view import TableView as AsyncTableView
from magnetar.sync.closable import Closable


class TableView[Value = Any](Closable, Mapping[str, Value]):
    """Maps each key of a topic to its latest value. Create it with `Client.create_table_view`.

    This is the blocking form of `magnetar.TableView`, which documents it in full.
    """

    def __init__(self, view: AsyncTableView[Value]) -> None:
        super().__init__()
        self._view = view

    @property
    def topic(self) -> str:
        """The topic's full name."""
        return self._view.topic

    @property
    def closed(self) -> bool:
        """Whether the view is closed or has stopped with an error."""
        return self._view.closed

    @override
    def __getitem__(self, key: str) -> Value:
        return self._view[key]

    @override
    def __contains__(self, key: object) -> bool:
        return key in self._view

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._view)

    @override
    def __len__(self) -> int:
        return len(self._view)

    @override
    def items(self) -> ItemsView[str, Value]:
        """Return the current keys and values. Later messages do not change the result."""
        return self._view.items()

    @override
    def values(self) -> ValuesView[Value]:
        """Return the current values. Later messages do not change the result."""
        return self._view.values()

    def listen(self, listener: Callable[[str, Value | None], object]) -> None:
        """Call a function for each key and each change; see `magnetar.TableView.listen`.

        It runs in the SDK's thread, and must not call blocking methods.
        """

        async def work() -> None:
            self._view.listen(listener)

        self._run(work())

    def refresh(self) -> None:
        """Wait until the view has all messages that were stored before this call."""
        self._run(self._view.refresh())

    @override
    def close(self) -> None:
        """Stop following the topic. It is safe to call this twice."""
        self._run_close(self._view.close())
