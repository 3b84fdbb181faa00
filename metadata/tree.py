"""The tree of nodes as a plain data structure, without I/O, time or sessions."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from magnetar.errors import AlreadyExists, BadVersion, InvalidArgument, NotEmpty, NotFound
from metadata.store import Guard, Record, check_path, check_value, parent_of

NO_SESSION: Final = 0
"""The `Node.session_id` of a permanent node."""


@dataclass(slots=True)
class Node:
    """One node of the tree. `session_id` identifies the owner if the node is ephemeral."""

    value: bytes
    version: int = 0
    session_id: int = NO_SESSION
    children: dict[str, None] = field(default_factory=dict)


@dataclass(slots=True)
class Changes:
    """The effects of one operation on the tree.

    `written` lists the changed nodes in order, with None for each removed node. `touched` lists the
    paths whose watchers must be notified.
    """

    written: dict[str, Node | None] = field(default_factory=dict)
    touched: dict[str, None] = field(default_factory=dict)


class Tree:
    """All nodes, in memory."""

    def __init__(self) -> None:
        self._nodes: dict[str, Node] = {"/": Node(b"")}
        self._ephemerals: dict[int, dict[str, None]] = {}

    def load(self, nodes: Iterable[tuple[str, Node]]) -> None:
        """Fill an empty tree. Children may come before their parents."""
        for path, node in nodes:
            self._nodes[path] = node
            if node.session_id != NO_SESSION:
                self._ephemerals.setdefault(node.session_id, {})[path] = None
        for path in self._nodes:
            if path != "/":
                self._nodes[parent_of(path)].children[path.rpartition("/")[2]] = None

    def __len__(self) -> int:
        return len(self._nodes)

    def nodes(self) -> Iterator[tuple[str, Node]]:
        yield from self._nodes.items()

    def sessions_with_ephemerals(self) -> list[int]:
        return sorted(self._ephemerals)

    def get(self, path: str) -> Record:
        node = self._node(path)
        return Record(node.value, node.version)

    def children(self, path: str) -> list[str]:
        return sorted(self._node(path).children)

    def create(self, path: str, value: bytes, session_id: int = NO_SESSION) -> Changes:
        """Create a node and its missing parents.

        Raises AlreadyExists, or InvalidArgument if the parent is ephemeral.
        """
        check_path(path)
        check_value(path, value)
        if path in self._nodes:
            raise AlreadyExists(f"{path} already exists")
        missing = self._missing_parents(path)
        changes = Changes()
        for parent in missing:
            self._insert(parent, Node(b""), changes)
        self._insert(path, Node(value, 0, session_id), changes)
        if session_id != NO_SESSION:
            self._ephemerals.setdefault(session_id, {})[path] = None
        return changes

    def _missing_parents(self, path: str) -> list[str]:
        missing: list[str] = []
        parent = parent_of(path)
        while parent not in self._nodes:
            missing.append(parent)
            parent = parent_of(parent)
        if self._nodes[parent].session_id != NO_SESSION:
            raise InvalidArgument(f"cannot create {path} below the ephemeral node {parent}")
        missing.reverse()
        return missing

    def _insert(self, path: str, node: Node, changes: Changes) -> None:
        parent = parent_of(path)
        self._nodes[path] = node
        self._nodes[parent].children[path.rpartition("/")[2]] = None
        changes.written[path] = node
        changes.touched[path] = None
        changes.touched[parent] = None

    def put(self, path: str, value: bytes, version: int, guard: Guard | None = None) -> Changes:
        """Replace a node's value if `version` is current. Raises NotFound or BadVersion."""
        check_value(path, value)
        check_version(version)
        self._check_guard(guard)
        node = self._node(path)
        self._check_current(path, node, version)
        node.value = value
        node.version += 1
        return Changes({path: node}, {path: None})

    def delete(self, path: str, version: int | None, guard: Guard | None = None) -> Changes:
        """Delete a node. If `guard` is given, also increase the version of the guard's node.

        Raises NotFound, BadVersion or NotEmpty.
        """
        self._check_guard(guard)
        node = self._node(path)
        if path == "/":
            raise InvalidArgument("the root of the metadata cannot be deleted")
        if version is not None:
            check_version(version)
            self._check_current(path, node, version)
        if node.children:
            raise NotEmpty(f"{path} has children")
        changes = self._remove([path])
        if guard is not None:
            guard_node = self._node(guard.path)
            guard_node.value = b""
            guard_node.version += 1
            changes.written[guard.path] = guard_node
            changes.touched[guard.path] = None
        return changes

    def end_session(self, session_id: int) -> Changes:
        """Remove all nodes of the session."""
        return self._remove([*self._ephemerals.get(session_id, {})])

    def _remove(self, paths: list[str]) -> Changes:
        changes = Changes()
        for path in paths:
            node = self._nodes.pop(path)
            parent = parent_of(path)
            del self._nodes[parent].children[path.rpartition("/")[2]]
            if node.session_id != NO_SESSION:
                owned = self._ephemerals[node.session_id]
                del owned[path]
                if not owned:
                    del self._ephemerals[node.session_id]
            changes.written[path] = None
            changes.touched[path] = None
            changes.touched[parent] = None
        return changes

    def _node(self, path: str) -> Node:
        check_path(path)
        node = self._nodes.get(path)
        if node is None:
            raise NotFound(f"{path} does not exist")
        return node

    def _check_guard(self, guard: Guard | None) -> None:
        if guard is not None:
            self._check_current(guard.path, self._node(guard.path), guard.version)
            self._check_guard(guard.outer)

    def _check_current(self, path: str, node: Node, version: int) -> None:
        if node.version != version:
            raise BadVersion(f"{path} has version {node.version}, not {version}")


def check_version(version: int) -> None:
    """Raise InvalidArgument if `version` is negative. Unlike in ZooKeeper, -1 is not a wildcard."""
    if version < 0:
        raise InvalidArgument(f"invalid version {version}: it must not be negative")
