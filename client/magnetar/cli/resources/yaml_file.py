"""Reads and writes the YAML of a resource file.

Scalars are read as text, so that names such as `no` and `007` keep their spelling.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import yaml

from magnetar.abridge import quoted
from magnetar.admin.resource_document import VERSION, Document, KeyPath, Null, Remark, well_formed
from magnetar.cli.yaml_writing import quoting_dumper

MAX_FILE_BYTES: Final = 64 << 20
MAX_VALUES: Final = 2_000_000
"""Keys count as values. Each takes about 200 bytes of memory."""
MAX_DEPTH: Final = 20
MAX_EXPANSION: Final = 100
"""How many times larger than the file its aliases may make a document."""
_NO_VERSION: Final = f"the version is missing; begin with `version: {VERSION}`"
_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_REMEDIES: Final = {
    "cannot start any token": "indent with spaces, not tabs, or quote text that begins with @ or `",
    "mapping values are not": "put a plain space after each key's colon, and quote other colons",
    "Unicode character escape": "write the character itself, not its escape",
    "alias": "put a value that begins with * in quotes",
}
"""By the words in the parser's error."""


class LineRemark(NamedTuple):
    line: int
    text: str


class _Node(NamedTuple):
    value: Any
    line: int
    children: dict[str | int, _Node]


class _Unreadable(Exception):
    """Its arguments are a line, and the reason why reading ends there."""


@dataclass(frozen=True)
class ResourceFile:
    """The well-formed part of a file, and the mistakes in the rest."""

    document: Document
    mistakes: list[LineRemark]
    _root: _Node

    def line_of(self, path: KeyPath) -> int:
        """Return the line of a value, or of the nearest one around it that the file has."""
        node = self._root
        for key in path:
            if key not in node.children:
                break
            node = node.children[key]
        return node.line

    def located(self, remarks: list[Remark]) -> list[LineRemark]:
        return sorted({LineRemark(self.line_of(path), text) for path, text in remarks})


def parse_file(content: bytes) -> ResourceFile:
    mistakes: list[LineRemark] = []
    try:
        root = _root_of(content, mistakes)
        version = root.children.get("version")
        if version is None or not isinstance(version.value, str):
            raise _Unreadable(root.line, _NO_VERSION)
        if version.value != str(VERSION):
            raise _Unreadable(
                version.line,
                f"unknown version {quoted(version.value)}; write {VERSION}, or upgrade magnetar",
            )
    except _Unreadable as error:
        return ResourceFile({}, [*mistakes, LineRemark(*error.args)], _Node(None, 1, {}))
    remarks: list[Remark] = []
    file = ResourceFile(well_formed(root.value, remarks), mistakes, root)
    file.mistakes.extend(file.located(remarks))
    return file


def _root_of(content: bytes, mistakes: list[LineRemark]) -> _Node:
    if len(content) > MAX_FILE_BYTES:
        raise _Unreadable(1, "the file has over 64 MiB; use one file for each tenant")
    events = yaml.parse(content, Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    max_size = min(MAX_EXPANSION * len(content), 2 * MAX_FILE_BYTES)
    builder = _Builder(events, mistakes, max_size=max_size)
    root = None
    try:
        for event in events:
            if root is None and isinstance(event, yaml.SequenceStartEvent):
                raise _Unreadable(event.start_mark.line + 1, _NO_VERSION)
            if isinstance(event, yaml.NodeEvent):
                node = builder.build(event, depth=0)
                if root is not None and node.value:
                    raise _Unreadable(node.line, "a second document begins; use one in each file")
                root = root or node
    except yaml.reader.ReaderError as error:
        raise _Unreadable(
            content.count(b"\n", 0, error.position) + 1,
            f"invalid character: {error.reason}; remove it, or save the file as UTF-8",
        ) from None
    except yaml.MarkedYAMLError as error:
        problem = f"invalid YAML: {error.problem}"
        if error.context_mark is not None:
            problem += f" {error.context} from line {error.context_mark.line + 1}"
        remedies = [remedy for words, remedy in _REMEDIES.items() if words in problem]
        raise _Unreadable(error.problem_mark.line + 1, "; ".join([problem, *remedies])) from None
    return root or _Node(None, 1, {})


class _Builder:
    """Builds values from the parser's events, which lets it bound their depth and size."""

    def __init__(self, events: Iterator[Any], mistakes: list[LineRemark], *, max_size: int) -> None:
        self._events = events
        self._mistakes = mistakes
        self._max_size = max_size
        self._size = 0
        self._values = 0
        self._anchors: dict[str, tuple[_Node, int]] = {}

    def build(self, event: Any, *, depth: int) -> _Node:
        line = event.start_mark.line + 1
        self._values += 1
        if self._values > MAX_VALUES:
            raise _Unreadable(
                line, f"the file has over {MAX_VALUES:,} keys and values; use one for each tenant"
            )
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event.anchor, line)
        if depth > MAX_DEPTH:
            raise _Unreadable(line, f"values are nested more than {MAX_DEPTH} deep")
        if event.tag not in (None, "tag:yaml.org,2002:str"):
            raise _Unreadable(line, "tags are not supported; quote a value that begins with !")
        size_before = self._size
        self._size += 1
        if isinstance(event, yaml.ScalarEvent):
            self._size += len(event.value)
            is_null = event.implicit[0] and event.value in _NULLS
            node = _Node(Null(event.value) if is_null else event.value, line, {})
        elif isinstance(event, yaml.SequenceStartEvent):
            items = [*self._items(depth)]
            node = _Node([item.value for item in items], line, dict(enumerate(items)))
        else:
            children = self._entries(depth)
            node = _Node({key: child.value for key, child in children.items()}, line, children)
        if event.anchor:
            self._anchors[event.anchor] = (node, self._size - size_before)
        return node

    def _alias(self, anchor: str, line: int) -> _Node:
        if anchor not in self._anchors:
            raise _Unreadable(line, f"unknown alias {quoted(anchor)}; define it above, or quote it")
        node, size = self._anchors[anchor]
        self._size += size
        if self._size > self._max_size:
            raise _Unreadable(line, "aliases make the document too large; use fewer")
        return node._replace(line=line)

    def _items(self, depth: int) -> Iterator[_Node]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield self.build(event, depth=depth + 1)

    def _entries(self, depth: int) -> dict[str | int, _Node]:
        own: dict[str | int, _Node] = {}
        merged: dict[str | int, _Node] = {}
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            key = self.build(event, depth=depth + 1)
            value = self.build(next(self._events), depth=depth + 1)
            if not isinstance(key.value, str):
                raise _Unreadable(key.line, "a key must be text; put it in quotes")
            if key.value == "<<" and not getattr(event, "style", None):
                for source in value.children.values() if isinstance(value.value, list) else [value]:
                    if not isinstance(source.value, dict):
                        raise _Unreadable(key.line, "<< needs a mapping, as in `<<: *defaults`")
                    for name, child in source.children.items():
                        merged.setdefault(name, child)
            elif key.value in own:
                text = f"{quoted(key.value)} is already in line {own[key.value].line}; keep one"
                self._mistakes.append(LineRemark(key.line, text))
            else:
                own[str(key.value)] = value._replace(line=key.line)
        return merged | own


def format_file(document: Document) -> str:
    """Write a document so that other YAML tools also read each name as text."""
    dumper = quoting_dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper))
    dumper.add_representer(list, _list_node)
    text: str = yaml.dump(document, Dumper=dumper, sort_keys=False, allow_unicode=True, width=1_000)
    return text


def _list_node(dumper: Any, items: list[object]) -> Any:
    is_flat = all(isinstance(item, str) for item in items)
    return dumper.represent_sequence("tag:yaml.org,2002:seq", items, flow_style=is_flat)
