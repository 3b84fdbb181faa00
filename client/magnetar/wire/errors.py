"""Converts between exceptions and wire errors."""

from magnetar import errors
from magnetar.wire import broker_pb2 as pb

_CLASSES: dict[int, type[errors.MagnetarError]] = {
    pb.INVALID_TOPIC_NAME: errors.InvalidTopicName,
    pb.MESSAGE_TOO_LARGE: errors.MessageTooLarge,
    pb.INVALID_FRAME: errors.InvalidFrame,
    pb.NOT_SUPPORTED: errors.NotSupported,
    pb.NOT_OWNER: errors.NotOwner,
    pb.PRODUCER_FENCED: errors.ProducerFenced,
    pb.CONSUMER_BUSY: errors.ConsumerBusy,
    pb.TOPIC_NOT_FOUND: errors.TopicNotFound,
    pb.SUBSCRIPTION_NOT_FOUND: errors.SubscriptionNotFound,
    pb.NOT_ENOUGH_BOOKIES: errors.NotEnoughBookies,
    pb.UNAVAILABLE: errors.ConnectionFailed,
    pb.UNAUTHORIZED: errors.Unauthorized,
    pb.INVALID_ARGUMENT: errors.InvalidArgument,
    pb.TOPIC_TERMINATED: errors.TopicTerminated,
    pb.PRODUCER_BUSY: errors.ProducerBusy,
    pb.BACKLOG_QUOTA_EXCEEDED: errors.BacklogQuotaExceeded,
    pb.MESSAGE_NOT_FOUND: errors.MessageNotFound,
    pb.RESOURCE_EXISTS: errors.ResourceExists,
    pb.RESOURCE_NOT_FOUND: errors.ResourceNotFound,
    pb.RESOURCE_IN_USE: errors.ResourceInUse,
    pb.LAYOUT_CHANGED: errors.LayoutChanged,
    pb.TRANSACTION_ABORTED: errors.TransactionAborted,
    pb.TRANSACTION_CONFLICT: errors.TransactionConflict,
    pb.TRANSACTION_NOT_FOUND: errors.TransactionNotFound,
    pb.CHECKSUM_MISMATCH: errors.ConnectionFailed,  # corrupted in transit, so resend
}
_CODES: dict[type[errors.MagnetarError], pb.ErrorCode.ValueType] = {
    errors.InvalidTopicName: pb.INVALID_TOPIC_NAME,
    errors.MessageTooLarge: pb.MESSAGE_TOO_LARGE,
    errors.InvalidFrame: pb.INVALID_FRAME,
    errors.InvalidArgument: pb.INVALID_ARGUMENT,
    errors.NotSupported: pb.NOT_SUPPORTED,
    errors.NotOwner: pb.NOT_OWNER,
    errors.ProducerFenced: pb.PRODUCER_FENCED,
    errors.SequenceOverlap: pb.SEQUENCE_OVERLAP,
    errors.ConsumerBusy: pb.CONSUMER_BUSY,
    errors.TopicNotFound: pb.TOPIC_NOT_FOUND,
    errors.SubscriptionNotFound: pb.SUBSCRIPTION_NOT_FOUND,
    errors.NotEnoughBookies: pb.NOT_ENOUGH_BOOKIES,
    errors.Unauthorized: pb.UNAUTHORIZED,
    errors.TopicTerminated: pb.TOPIC_TERMINATED,
    errors.ProducerBusy: pb.PRODUCER_BUSY,
    errors.BacklogQuotaExceeded: pb.BACKLOG_QUOTA_EXCEEDED,
    errors.MessageNotFound: pb.MESSAGE_NOT_FOUND,
    errors.ResourceExists: pb.RESOURCE_EXISTS,
    errors.ResourceNotFound: pb.RESOURCE_NOT_FOUND,
    errors.ResourceInUse: pb.RESOURCE_IN_USE,
    errors.LayoutChanged: pb.LAYOUT_CHANGED,
    errors.TransactionAborted: pb.TRANSACTION_ABORTED,
    errors.TransactionConflict: pb.TRANSACTION_CONFLICT,
    errors.TransactionNotFound: pb.TRANSACTION_NOT_FOUND,
    errors.ConnectionFailed: pb.UNAVAILABLE,
    errors.OperationTimeout: pb.UNAVAILABLE,
    errors.AlreadyClosed: pb.UNAVAILABLE,  # the broker's session ended, so reconnect
    errors.LedgerError: pb.UNAVAILABLE,
    errors.MetadataError: pb.UNAVAILABLE,
}

RETRYABLE = (errors.ConnectionFailed, errors.NotOwner, errors.OperationTimeout, errors.LedgerError)
"""Errors after which another attempt, possibly at another broker, may succeed."""


def to_exception(error: pb.Error) -> errors.MagnetarError:
    """Convert a broker's wire error to the exception that the SDK raises."""
    found = _to_exception(error)
    found.from_broker = True
    return found


def _to_exception(error: pb.Error) -> errors.MagnetarError:
    if error.code == pb.SEQUENCE_OVERLAP:
        return errors.SequenceOverlap(error.last_sequence_id)
    if error.code == pb.NOT_OWNER and error.owner_address:
        return errors.TopicMoved(error.message, error.owner_address)
    if error.code == pb.TOPIC_NOT_FOUND and error.partition_missing:
        return errors.PartitionNotFound(error.message)
    if error.code == pb.INVALID_ARGUMENT and error.incompatible_schema:
        return errors.IncompatibleSchema(error.message)
    if error.code == pb.INVALID_ARGUMENT and error.sequence_conflict:
        return errors.SequenceConflict(error.message)
    kind = _CLASSES.get(error.code)
    if kind is None:
        return errors.ConnectionFailed(f"the broker failed: {error.message}")
    return kind(error.message)


def to_error(exception: BaseException) -> pb.Error:
    """Convert an exception to a wire error, using the code of its nearest known base class."""
    for kind in type(exception).__mro__:
        code = _CODES.get(kind)
        if code is not None:
            error = pb.Error(code=code, message=str(exception))
            if isinstance(exception, errors.SequenceOverlap):
                error.last_sequence_id = exception.last_sequence_id
            error.partition_missing = isinstance(exception, errors.PartitionNotFound)
            error.incompatible_schema = isinstance(exception, errors.IncompatibleSchema)
            error.sequence_conflict = isinstance(exception, errors.SequenceConflict)
            return error
    return pb.Error(code=pb.INTERNAL, message=f"{type(exception).__name__}: {exception}")
