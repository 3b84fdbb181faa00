"""The operations on the subjects of Confluent's schema registry."""

from broker.access.rules import Resource
from broker.schemas.confluent import changes as stored
from broker.schemas.confluent.names import resource_of, topic_of
from broker.schemas.confluent.registration import Registrar, register_for_sdk
from broker.schemas.confluent.settings import POLICY, Mode
from broker.schemas.confluent.subjects import SubjectContext, Subjects, Version
from broker.service.administration.operation import changes, reads
from broker.service.administration.tenants.operations import Tenants, on_topic
from magnetar.schema_info import SchemaInfo
from magnetar.topic import TopicName
from metadata.schema_ids import IdentifiedSchema
from metadata.schemas import Subject, subject_of


def _on_subject(subjects: Subjects, subject: Subject | None) -> Resource:
    return subjects.namespace if subject is None else resource_of(subject)


class SchemaSubjects:
    """Changes take the `Subjects` of a namespace. A `subject` of None means all of them."""

    def __init__(self, context: SubjectContext, tenants: Tenants) -> None:
        self._context = context
        self._tenants = tenants

    def of(self, tenant: str, namespace: str) -> Subjects:
        """Return a namespace's subjects, as the current principal may read them."""
        return Subjects(self._context, tenant, namespace)

    @reads("schemas.get")
    async def by_id(self, topic: TopicName, schema_id: int) -> IdentifiedSchema:
        return await self.of(topic.tenant, topic.namespace).by_id(schema_id, subject_of(topic))

    @reads("schemas.check")
    async def conflict(
        self, subjects: Subjects, subject: Subject, schema: IdentifiedSchema, number: int | None
    ) -> str:
        """Return why a schema is incompatible with one version or the subject, or ""."""
        return await Registrar(subjects, subject).conflict(schema, number)

    @changes("schemas.register", on=on_topic)
    async def register_id(self, topic: TopicName, schema: SchemaInfo, *, only_check: bool) -> int:
        """Register an SDK's schema as Confluent's serializers would, and return its id."""
        subjects = self.of(topic.tenant, topic.namespace)
        return await register_for_sdk(subjects, subject_of(topic), schema, only_check)

    @changes("schemas.register", on=_on_subject)
    async def register(
        self,
        subjects: Subjects,
        subject: Subject,
        schema: IdentifiedSchema,
        schema_id: int | None,
        number: int | None,
    ) -> Version:
        return await Registrar(subjects, subject).register(schema, schema_id, number)

    @changes("schemas.delete", on=_on_subject)
    async def delete(
        self, subjects: Subjects, subject: Subject, number: int | None, *, permanent: bool
    ) -> list[int]:
        """Delete one version, or all with None. Return their numbers."""
        return await stored.delete(subjects, subject, number, permanent)

    @changes("schemas.configure", on=_on_subject)
    async def set_level(
        self, subjects: Subjects, subject: Subject | None, level: str | None
    ) -> None:
        """Set or remove the compatibility, which for a namespace or a topic is a policy."""
        await subjects.check_not_read_only(subject)
        if subject is None:
            tenant, namespace = subjects.namespace.tenant, subjects.namespace.namespace
            await self._tenants.change_namespace_policies(tenant, namespace, {POLICY: level})
        elif topic := topic_of(subject):
            await self._tenants.change_topic_policies(topic, {POLICY: level})
        else:
            await stored.store_level(subjects, subject, level or "")

    @changes("schemas.configure", on=_on_subject)
    async def set_mode(
        self, subjects: Subjects, subject: Subject | None, mode: Mode | None, *, force: bool = False
    ) -> None:
        await stored.set_mode(subjects, subject, mode, force)
