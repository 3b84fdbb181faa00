"""How a module declares its kinds of state records."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from broker.topic.state.record_fields import FieldReader, Writer


class FeatureRecord:
    """The base class of the records that a feature stores in a topic's state ledger."""

    __slots__ = ()


class RecordFormat(NamedTuple):
    """The encoding of some types of records. A kind is the second byte of a stored record."""

    types: object
    """A class, or a union of classes."""
    write: Callable[[Any], Writer]
    readers: Mapping[int, Callable[[FieldReader], Any]]
    """The function that reads each kind."""
