"""The result types of `admin.transactions`."""

from dataclasses import dataclass

from magnetar.admin.pages import PageInfo


@dataclass(frozen=True, slots=True)
class OpenTransaction:
    """A transaction that has not ended in all its topics, or an undecided half message.

    Attributes:
        id: 16 hexadecimal digits, or `TOPIC@SCHEDULED_ID` for a half message.
        namespace: A namespace that it uses, as tenant/namespace.
        protocol: `grpc` (the SDK), `pulsar`, `kafka` or `rocketmq`.
        state: `open`, or `committing` or `aborting` until all its topics have the decision.
        transactional_id: The id of Kafka's producer, or that of RocketMQ's message, or empty.
        user: The role that began it. Empty without access control, for a half message, and if the
            caller does not administer a tenant that it uses.
        begun_ms: When it began, in milliseconds since the epoch.
        timeout_ms: How long it may stay open. 0 for a half message, which has no timeout.
        topics: The full names of the first 20 topics in which it publishes or acknowledges.
        topic_count: The number of those topics. Both omit topics that the caller may not see.
        commits_offsets: Whether it commits the offsets of a consumer group.
    """

    id: str
    namespace: str
    protocol: str
    state: str
    transactional_id: str = ""
    user: str = ""
    begun_ms: int = 0
    timeout_ms: int = 0
    topics: tuple[str, ...] = ()
    topic_count: int = 0
    commits_offsets: bool = False


@dataclass(frozen=True, slots=True)
class TransactionList:
    """One page of transactions.

    Attributes:
        transactions: The rows of the page.
        page: The size of the whole list, and the brokers whose rows are missing.
    """

    transactions: tuple[OpenTransaction, ...]
    page: PageInfo
