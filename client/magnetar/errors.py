"""All errors of Magnetar, in one tree. Each says what happened and what to do.

MagnetarError
├── InvalidArgument            the call can never succeed as written
│   ├── InvalidTopicName
│   ├── MessageTooLarge
│   └── InvalidFrame           bytes that do not follow the protocol or the stored format
├── NotSupported               not available in this version
├── RequestFailed              the handler of a request failed
├── OperationTimeout           no answer in time: the outcome is unknown
├── ConnectionFailed           no server was reached, or the connection was lost
├── AlreadyClosed              the object was closed
├── WrongEventLoop             used in another event loop or process than its own
├── ProducerQueueFull          too many unsent bytes: await `ready()` or use `send_many`
├── ProducerFenced             another producer took the name or the topic
├── ProducerBusy               the topic has an exclusive producer, or other producers
├── BacklogQuotaExceeded       consumers are too far behind for the topic to take more
├── TopicTerminated            the topic permanently takes no more messages
│   └── EndOfTopic             all messages of a terminated topic were received
├── SequenceOverlap            part of the batch is already stored
├── ConsumerBusy               an exclusive subscription already has a consumer
├── TopicNotFound / SubscriptionNotFound / MessageNotFound
├── ResourceExists / ResourceNotFound / ResourceInUse      administration
├── NotOwner                   another broker owns the topic
│   └── TopicMoved             it was just handed over to that broker
├── Unauthorized               the client or server did not prove its identity
├── MetadataError
│   ├── NotFound / AlreadyExists / BadVersion / NotEmpty
│   ├── ConnectionLoss         the outcome of the operation is unknown
│   └── SessionExpired
└── LedgerError
    ├── LedgerFenced           another owner recovers it; pending adds may be stored or not
    ├── LedgerClosed
    ├── LedgerNotFound
    ├── EntryNotFound          certain: no such entry
    ├── EntryUnknown           no certain answer: retry later, never treat it as absent
    ├── NotEnoughBookies       fewer writable bookies than the ack quorum
    ├── RecoveryAborted        too few bookies answered to find the end of the ledger
    └── StorageError
        ├── CorruptRecord
        └── DiskFailure        fatal: the process must end
"""

from __future__ import annotations

from magnetar.abridge import abridged


class MagnetarError(Exception):
    """Base class of all errors of Magnetar."""

    from_broker = False
    """Whether a broker answered with this error."""

    def __init__(self, *args: object) -> None:
        super().__init__(*[abridged(one) if isinstance(one, str) else one for one in args])


class InvalidArgument(MagnetarError):
    """The call can never succeed as written; change the argument named in the text."""


class InvalidTopicName(InvalidArgument):
    """The topic is not `{persistent|non-persistent}://tenant/namespace/topic` or a short form."""


class MessageTooLarge(InvalidArgument):
    """The message is above the limit; send less, or raise `max_message_size_bytes`."""


class InvalidFrame(InvalidArgument):
    """Bytes that do not follow the protocol or the stored format."""


class NotSupported(MagnetarError):
    """Not available in this version."""


class RequestFailed(MagnetarError):
    """The handler of the request raised an error, which the text contains."""


class OperationTimeout(MagnetarError):
    """No answer in time. It is unknown whether the operation took effect."""


class ConnectionFailed(MagnetarError):
    """No server was reached, or the connection was lost; check the service URL."""


class AlreadyClosed(MagnetarError):
    """The object was closed; create a new one."""


class WrongEventLoop(MagnetarError):
    """The object belongs to another event loop, or to the parent of this forked process; create a
    client here."""


def made_before_fork(process: int) -> str:
    """The text of a WrongEventLoop in a forked child."""
    return (
        f"this was created in process {process}, before the fork, and connections cannot be shared:"
        " create a client in this process, after the fork"
    )


class ProducerQueueFull(MagnetarError):
    """Unsent messages have reached `max_pending_bytes`; `await producer.ready()` and send again."""


class ProducerFenced(MagnetarError):
    """A newer producer took this name or the topic; stop, or choose another name."""


class ProducerBusy(MagnetarError):
    """The topic has an exclusive producer, or this one wants to be exclusive and there are others.
    Wait (`WaitForExclusive`) or take the topic (`ExclusiveWithFencing`)."""


class BacklogQuotaExceeded(MagnetarError):
    """The topic's consumers are too far behind: consume, raise `backlog_quota_bytes`, or delete
    the subscription that holds the backlog."""


class TopicTerminated(MagnetarError):
    """The topic was terminated and permanently takes no more messages."""


class EndOfTopic(TopicTerminated):
    """All messages of a terminated topic were received."""


class SequenceOverlap(MagnetarError):
    """Part of the batch is already stored: everything up to `last_sequence_id`."""

    def __init__(self, last_sequence_id: int) -> None:
        super().__init__(f"messages up to sequence id {last_sequence_id} are already stored")
        self.last_sequence_id = last_sequence_id


class ConsumerBusy(MagnetarError):
    """The subscription has a consumer that excludes this one; close it, or use the same options."""


class TopicNotFound(MagnetarError):
    """The topic does not exist, and is not created on first use."""


class SubscriptionNotFound(MagnetarError):
    """The subscription does not exist."""


class MessageNotFound(MagnetarError):
    """The topic does not have this message, or has deleted it."""


class ResourceExists(MagnetarError):
    """The name is already in use."""


class ResourceNotFound(MagnetarError):
    """There is nothing with this name."""


class ResourceInUse(MagnetarError):
    """It is in use or not empty; remove its users or contents first, or use `force`."""


class NotOwner(MagnetarError):
    """Another broker owns the topic; look it up again."""


class SiteChanged(MagnetarError):
    """The client has moved to another cluster, where messages have other ids."""


class TopicMoved(NotOwner):
    """The topic was handed over to the broker at `owner_address`; connect there."""

    def __init__(self, message: str, owner_address: str = "") -> None:
        super().__init__(message)
        self.owner_address = owner_address


class Unauthorized(MagnetarError):
    """The client or server did not prove that it may do this."""


class MetadataError(MagnetarError):
    """A metadata operation failed."""


class NotFound(MetadataError):
    """The node certainly does not exist."""


class AlreadyExists(MetadataError):
    """The node already exists."""


class BadVersion(MetadataError):
    """The node changed since it was read; read it again, then decide."""


class NotEmpty(MetadataError):
    """The node has children."""


class ConnectionLoss(MetadataError):
    """The connection was lost, and the operation may have been applied; read to find out."""


class SessionExpired(MetadataError):
    """The session ended with its ephemeral nodes; its owner must release everything."""


class LedgerError(MagnetarError):
    """A ledger operation failed."""


class LedgerFenced(LedgerError):
    """Another owner recovers this ledger; the outcome of pending adds is unknown."""


class LedgerClosed(LedgerError):
    """The ledger is closed and takes no more entries."""


class LedgerNotFound(LedgerError):
    """The ledger certainly does not exist."""


class EntryNotFound(LedgerError):
    """The entry certainly does not exist."""


class EntryUnknown(LedgerError):
    """No copy gave a certain answer; retry later, and never treat the entry as absent."""


class EntryDamaged(EntryUnknown):
    """Every copy of the entry is damaged. Skip it, or restore an intact copy."""


class NotEnoughBookies(LedgerError):
    """There are fewer writable bookies than the ack quorum; start bookies or free disk space."""


class RecoveryAborted(LedgerError):
    """Too few bookies answered to find the end of the ledger; retry when more are running."""


class StorageError(LedgerError):
    """A bookie or the metadata store failed to read or write."""


class CorruptRecord(StorageError):
    """A stored record is damaged."""


class DiskFailure(StorageError):
    """A write or sync failed. It is unknown what reached the disk, so the process must end."""
