"""The result types of `admin.schemas.subjects` and `admin.schemas.diff`."""

from dataclasses import dataclass

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class SchemaSubject:
    """A history of schemas: that of a topic, or another subject of Confluent's API.

    Attributes:
        namespace: Its namespace, as tenant/namespace.
        name: Its name in Confluent's API. That of a topic's own history is `TOPIC-value`.
        topic: The full name of the topic whose values or keys it describes, or empty.
        type: The type of the latest version, or empty if all versions are deleted.
        versions: The number of versions that are not deleted.
        changed_ms: When the latest version was added, in milliseconds since the epoch.
        compatibility: The value of the policy `schema_compatibility` that applies to it.
    """

    namespace: str
    name: str
    topic: str = ""
    type: str = ""
    versions: int = 0
    changed_ms: int = 0
    compatibility: str = ""


@dataclass(frozen=True, slots=True)
class SubjectList:
    """One page of subjects.

    Attributes:
        subjects: The rows of the page.
        page: The size of the whole list.
    """

    subjects: tuple[SchemaSubject, ...]
    page: PageInfo


@dataclass(frozen=True, slots=True)
class FieldChange:
    """A field that differs between two versions. A renamed field is removed and added.

    Attributes:
        path: The field's name, after those of the records or the message around it.
        change: `added`, `removed` or `changed`.
        before: Its type, default and constraints in the old version, or empty.
        after: The same in the new version.
    """

    path: str
    change: str
    before: str
    after: str


@dataclass(frozen=True, slots=True)
class SchemaDiff:
    """The differences between two versions of a schema.

    Attributes:
        old_version: The number of the old version.
        new_version: The number of the new version.
        fields: The fields that differ.
        lines: The lines of the two texts that differ, each after `-` or `+`, and some around them
            after a space. `@@` stands for further equal lines.
    """

    old_version: int
    new_version: int
    fields: tuple[FieldChange, ...]
    lines: tuple[str, ...]
