"""Finds the filters that match an MQTT topic."""


class TopicTree[Value]:
    """A mapping whose keys are topic filters. It has a node per level."""

    __slots__ = ("_children", "_value")

    def __init__(self) -> None:
        self._children: dict[str, TopicTree[Value]] = {}
        self._value: Value | None = None

    def __bool__(self) -> bool:
        return bool(self._children) or self._value is not None

    def get(self, key: str) -> Value | None:
        """Return the value of exactly this key, or None. Wildcards are not expanded."""
        node = self
        for level in key.split("/"):
            if (child := node._children.get(level)) is None:
                return None
            node = child
        return node._value

    def put(self, key: str, value: Value) -> None:
        """Add a key, or replace its value."""
        node = self
        for level in key.split("/"):
            if level not in node._children:
                node._children[level] = TopicTree()
            node = node._children[level]
        node._value = value

    def remove(self, key: str) -> None:
        """Remove a key that is present."""
        path, levels = [self], key.split("/")
        for level in levels:
            path.append(path[-1]._children[level])
        path[-1]._value = None
        while levels and not path.pop():
            del path[-1]._children[levels.pop()]

    def filters_for(self, topic: str) -> list[Value]:
        """Return the values of the filters that match a topic."""
        found, nodes, wildcards = [], [self], not topic.startswith("$")
        for level in topic.split("/"):
            following = []
            for node in nodes:
                children = node._children
                if level in children:
                    following.append(children[level])
                if wildcards and "+" in children:
                    following.append(children["+"])
                if wildcards and "#" in children:
                    found.append(children["#"])
            nodes, wildcards = following, True
            if not nodes:
                break
        else:
            found += nodes
            found += [node._children["#"] for node in nodes if "#" in node._children]
        return [node._value for node in found if node._value is not None]
