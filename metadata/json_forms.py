"""The conversions between values and parsed JSON, derived from the types of the values.

`metadata.declarations` has the rules. Each type is inspected once, and gives a `Form`.
"""

import dataclasses
from collections.abc import Callable, Mapping
from enum import Enum
from functools import cache
from operator import attrgetter
from types import NoneType
from typing import (
    Annotated,
    Any,
    Final,
    NamedTuple,
    NewType,
    TypeAliasType,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from metadata.declarations import AsArray, Checked, Converted, IfAbsent, Key, Mark, WrittenIf

type _Convert = Callable[[Any], Any]

_NO_DEFAULT: Final = dataclasses.MISSING
_COLLECTIONS: Final = (tuple, list, set, dict, Mapping)


class MalformedField(ValueError):
    """A field that is missing or malformed. The argument is its path, such as `owner.epoch`."""


class Form(NamedTuple):
    """The stored form of a type."""

    read: _Convert
    """Converts parsed JSON to a value. Raises ValueError if it is malformed."""
    write: _Convert | None = None
    """Converts a value to JSON. It is None if the `json` module writes the value as it is."""
    scalar: type | None = None
    """The type of JSON that needs no conversion or further check, which saves calls of `read`."""

    def written(self, value: object) -> Any:
        return value if self.write is None else self.write(value)


class _Field(NamedTuple):
    name: str
    hint: Any
    default: Any


@cache
def form_of(hint: Any) -> Form:
    """Return the stored form of a type. Raises TypeError if it has none."""
    kind, marks = _unwrapped(hint)
    if converted := _mark(marks, Converted):
        form = _converted(converted)
    elif array := _mark(marks, AsArray):
        form = _array(kind, array)
    elif Mark.PAIRS in marks:
        form = _pairs(form_of(get_args(get_args(kind)[0])[1]))
    else:
        form = _plain_form(kind)
    return _checked(form, check) if (check := _mark(marks, Checked)) else form


def _plain_form(kind: Any) -> Form:
    origin, arguments = get_origin(kind), get_args(kind)
    if kind is Any:
        return Form(lambda stored: stored)
    if kind in (int, str, bool):
        return Form(lambda stored: _expect(stored, kind), scalar=kind)
    if origin is Union and arguments[1:] == (NoneType,):
        return _nullable(form_of(arguments[0]), None)
    if origin in (dict, Mapping):
        return _mapping(form_of(arguments[1]))
    if origin is tuple and arguments[-1] is not ...:
        return _array(kind, AsArray())
    if origin in (tuple, list, set):
        return _sequence(origin, form_of(arguments[0]))
    if isinstance(kind, type) and issubclass(kind, Enum):
        return Form(kind, attrgetter("_value_"))
    if _has_fields(kind):
        plan = object_plan(kind)
        return Form(plan.read, plan.write)
    raise TypeError(f"{kind} has no stored form; annotate it with Converted")


def _unwrapped(hint: Any) -> tuple[Any, tuple[object, ...]]:
    """Return the type behind aliases and new types, and all annotations on the way to it."""
    marks: tuple[object, ...] = ()
    while True:
        origin = get_origin(hint)
        if origin is Annotated:
            hint, marks = hint.__origin__, marks + hint.__metadata__
        elif isinstance(origin, TypeAliasType):
            hint = origin.__value__[get_args(hint)]
        elif isinstance(hint, TypeAliasType):
            hint = hint.__value__
        elif isinstance(hint, NewType):
            hint = hint.__supertype__
        else:
            return hint, marks


def _mark[T](marks: tuple[object, ...], kind: type[T]) -> T | None:
    return next((mark for mark in marks if isinstance(mark, kind)), None)


def _has_fields(kind: Any) -> bool:
    return dataclasses.is_dataclass(kind) or hasattr(kind, "_fields")


def _fields(kind: Any) -> list[_Field]:
    """Return the fields of a dataclass or a named tuple."""
    hints = get_type_hints(kind, include_extras=True)
    if not dataclasses.is_dataclass(kind):
        defaults = kind._field_defaults
        return [_Field(name, hints[name], defaults.get(name, _NO_DEFAULT)) for name in kind._fields]
    return [
        _Field(
            field.name,
            hints[field.name],
            field.default if field.default_factory is _NO_DEFAULT else field.default_factory(),
        )
        for field in dataclasses.fields(kind)
    ]


def _expect(stored: Any, kind: type) -> Any:
    if type(stored) is not kind:
        raise ValueError(f"expected {kind.__name__}, got {type(stored).__name__}")
    return stored


def _converted(converted: Converted) -> Form:
    inner, read, write = form_of(converted.stored_type), converted.read, converted.write
    return Form(
        read if converted.stored_type is Any else lambda stored: read(inner.read(stored)),
        write if inner.write is None else lambda value: inner.written(write(value)),
    )


def _checked(form: Form, check: Checked) -> Form:
    def read(stored: Any) -> Any:
        if not check.is_valid(value := form.read(stored)):
            raise ValueError("the value is out of range")
        return value

    return Form(read, form.write)


def _nullable(form: Form, null: object) -> Form:
    """Return a form that reads null as the given value, and writes None as null."""
    read, write, scalar = form
    return Form(
        lambda stored: null if stored is None else read(stored),
        None if write is None else lambda value: None if value is None else write(value),
        scalar,
    )


def _mapping(item: Form) -> Form:
    read, write, _ = item
    return Form(
        lambda stored: {key: read(value) for key, value in _expect(stored, dict).items()},
        dict if write is None else lambda values: {key: write(values[key]) for key in values},
    )


def _pairs(item: Form) -> Form:
    mapping = _mapping(item)
    return Form(
        lambda stored: tuple(sorted(mapping.read(stored).items())),
        dict if item.write is None else lambda pairs: mapping.written(dict(pairs)),
    )


def _sequence(kind: type, item: Form) -> Form:
    read, write, _ = item

    def read_all(stored: Any) -> Any:
        return kind(map(read, _expect(stored, list)))

    if kind is set:
        return Form(read_all, lambda values: [*map(item.written, sorted(values))])
    return Form(read_all, list if write is None else lambda values: [*map(write, values)])


def _array(kind: Any, array: AsArray) -> Form:
    """Return the form of a class or a tuple of fixed length that is stored as an array."""
    fields = _fields(kind) if _has_fields(kind) else []
    forms = [*map(form_of, [field.hint for field in fields] or get_args(kind))]
    make = kind if fields else lambda *items: items
    items_of = attrgetter(*(field.name for field in fields)) if fields else tuple
    min_items = len(forms) - array.sparse_last
    has_only_numbers = all(form.scalar is int for form in forms)
    has_conversions = any(form.write for form in forms)

    def read(stored: Any) -> Any:
        further = _expect(stored, list)[len(forms) :]
        if len(stored) < min_items or (further and not array.is_open):
            raise ValueError(f"expected {len(forms)} items, got {len(stored)}")
        if has_only_numbers:
            if {*map(type, stored)} != {int}:
                raise ValueError("expected only numbers")
            return make(*stored[: len(forms)])
        return make(*[form.read(item) for form, item in zip(forms, stored, strict=False)])

    def write(value: Any) -> list[Any]:
        items = [*items_of(value)]
        if array.sparse_last and items[-1] == fields[-1].default:
            items.pop()
        return [*map(Form.written, forms, items, strict=False)] if has_conversions else items

    return Form(read, write)


class ObjectPlan:
    """The steps that read and write a dataclass or a named tuple as a JSON object."""

    def __init__(self, kind: type) -> None:
        self._kind = kind
        self._readers: dict[str, tuple[str, type | None, _Convert]] = {}
        self._required: set[str] = set()
        self._implied: dict[str, Any] = {}
        """The JSON for absent keys whose values are not the defaults of the class."""
        self._as_they_are: list[tuple[str, str]] = []
        self._always: list[tuple[str, str, _Convert]] = []
        self._if_set: list[tuple[str, str, Form]] = []
        self._unless_default: list[tuple[str, str, Form, object]] = []
        self._with_others: list[tuple[str, str, Form, tuple[str, ...]]] = []
        self._inline: list[tuple[str, ObjectPlan]] = []
        self._unknown_name = ""
        for field in _fields(kind):
            self._add(field)

    def read(self, stored: Any, given: Mapping[str, object] | None = None) -> Any:
        """Convert parsed JSON. `given` has the values of the fields that are not stored."""
        if not _expect(stored, dict).keys() >= self._required:
            raise MalformedField(min(self._required - stored.keys()))
        values, unknown, readers = dict(given or ()), {}, self._readers
        for key, item in (self._implied | stored if self._implied else stored).items():
            if key not in readers:
                unknown[key] = item
                continue
            name, scalar, read = readers[key]
            try:
                values[name] = item if type(item) is scalar else read(item)
            except MalformedField as error:
                raise MalformedField(f"{key}.{error}") from None
            except ValueError:
                raise MalformedField(key) from None
        for name, plan in self._inline:
            values[name] = plan.read(unknown)
            unknown = {key: item for key, item in unknown.items() if key not in plan._readers}
        if self._unknown_name:
            values[self._unknown_name] = unknown
        return self._kind(**values)

    def write(self, record: Any) -> dict[str, Any]:
        stored = {**getattr(record, self._unknown_name)} if self._unknown_name else {}
        for name, key in self._as_they_are:
            stored[key] = getattr(record, name)
        for name, key, write in self._always:
            stored[key] = write(getattr(record, name))
        for name, key, form in self._if_set:
            if value := getattr(record, name):
                stored[key] = form.written(value)
        for name, key, form, default in self._unless_default:
            if (value := getattr(record, name)) is not default and value != default:
                stored[key] = form.written(value)
        for name, key, form, others in self._with_others:
            if any(getattr(record, other) for other in others):
                stored[key] = form.written(getattr(record, name))
        for name, plan in self._inline:
            stored |= plan.write(getattr(record, name))
        return stored

    def _add(self, field: _Field) -> None:
        kind, marks = _unwrapped(field.hint)
        if Mark.UNKNOWN_FIELDS in marks:
            self._unknown_name = field.name
        elif Mark.INLINE in marks:
            self._inline.append((field.name, object_plan(kind)))
        elif Mark.NOT_STORED not in marks:
            key = renamed.name if (renamed := _mark(marks, Key)) else field.name
            if key in self._readers:
                raise TypeError(f"two fields of {self._kind.__name__} have the key {key!r}")
            self._add_writer(field, key, marks)
            self._add_reader(field, key, kind, marks)

    def _add_writer(self, field: _Field, key: str, marks: tuple[object, ...]) -> None:
        form = form_of(field.hint)
        if condition := _mark(marks, WrittenIf):
            self._with_others.append((field.name, key, form, condition.names))
        elif Mark.SPARSE not in marks:
            if form.write is None:
                self._as_they_are.append((field.name, key))
            else:
                self._always.append((field.name, key, form.write))
        elif field.default is _NO_DEFAULT:
            raise TypeError(f"the sparse field {self._kind.__name__}.{field.name} needs a default")
        elif field.default in (0, "", b"", (), {}):
            self._if_set.append((field.name, key, form))
        else:
            self._unless_default.append((field.name, key, form, field.default))

    def _add_reader(self, field: _Field, key: str, kind: Any, marks: tuple[object, ...]) -> None:
        form, origin = form_of(field.hint), get_origin(kind) or kind
        has_default = field.default is not _NO_DEFAULT
        is_nullable = has_default and (origin is Union or _has_fields(kind))
        if is_nullable and not _mark(marks, Converted):
            form = _nullable(form, field.default)
        elif absent := _mark(marks, IfAbsent):
            self._implied[key] = form.written(absent.value)
        elif not (
            origin in (bool, *_COLLECTIONS)
            or Mark.SPARSE in marks
            or Mark.MAY_BE_ABSENT in marks
            or _mark(marks, WrittenIf) is not None
        ):
            self._required.add(key)
        elif not has_default:
            self._implied[key] = form.written({} if origin is Mapping else origin())
        self._readers[key] = field.name, form.scalar, form.read


object_plan: Final = cache(ObjectPlan)
