"""Chooses Kafka's code for an error. The code decides whether a client retries."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from broker.api.refusal import own_code
from broker.api.request_limits import shortened
from broker.api.requests import ChecksumMismatch, NotPermitted, OffsetOutOfRange
from broker.features.groups.api import GroupError, Problem
from broker.features.groups.share_consumer import NotLocked
from broker.features.transactions.api import StillEnding, UnknownProducer
from broker.topic.publishing.strict_ids import OutOfOrder, StaleEpoch
from magnetar import errors
from tenants.errors import PolicyError


class KafkaCode(IntEnum):
    """An error code of Kafka's protocol."""

    UNKNOWN_SERVER_ERROR = -1
    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    CORRUPT_MESSAGE = 2
    UNKNOWN_TOPIC_OR_PARTITION = 3
    LEADER_NOT_AVAILABLE = 5
    NOT_LEADER_OR_FOLLOWER = 6
    REQUEST_TIMED_OUT = 7
    MESSAGE_TOO_LARGE = 10
    OFFSET_METADATA_TOO_LARGE = 12
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    INVALID_TOPIC = 17
    INVALID_REQUIRED_ACKS = 21
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    INVALID_SESSION_TIMEOUT = 26
    REBALANCE_IN_PROGRESS = 27
    INVALID_COMMIT_OFFSET_SIZE = 28
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    INVALID_TIMESTAMP = 32
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    TOPIC_ALREADY_EXISTS = 36
    INVALID_PARTITIONS = 37
    INVALID_REPLICATION_FACTOR = 38
    INVALID_REPLICA_ASSIGNMENT = 39
    INVALID_CONFIG = 40
    INVALID_REQUEST = 42
    UNSUPPORTED_FOR_MESSAGE_FORMAT = 43
    POLICY_VIOLATION = 44
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    DUPLICATE_SEQUENCE_NUMBER = 46
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    INVALID_PRODUCER_ID_MAPPING = 49
    INVALID_TRANSACTION_TIMEOUT = 50
    CONCURRENT_TRANSACTIONS = 51
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    SECURITY_DISABLED = 54
    OPERATION_NOT_ATTEMPTED = 55
    KAFKA_STORAGE_ERROR = 56
    SASL_AUTHENTICATION_FAILED = 58
    UNKNOWN_PRODUCER_ID = 59
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FETCH_SESSION_ID_NOT_FOUND = 70
    MEMBER_ID_REQUIRED = 79
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    ELECTION_NOT_NEEDED = 84
    NO_REASSIGNMENT_IN_PROGRESS = 85
    GROUP_SUBSCRIBED_TO_TOPIC = 86
    INVALID_RECORD = 87
    UNSTABLE_OFFSET_COMMIT = 88
    PRODUCER_FENCED = 90
    RESOURCE_NOT_FOUND = 91
    DUPLICATE_RESOURCE = 92
    UNACCEPTABLE_CREDENTIAL = 93
    UNKNOWN_TOPIC_ID = 100
    TRANSACTIONAL_ID_NOT_FOUND = 105
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    MISMATCHED_ENDPOINT_TYPE = 114
    UNSUPPORTED_ENDPOINT_TYPE = 115
    INVALID_RECORD_STATE = 121
    SHARE_SESSION_NOT_FOUND = 122
    INVALID_SHARE_SESSION_EPOCH = 123
    INVALID_REGULAR_EXPRESSION = 128
    SHARE_SESSION_LIMIT_REACHED = 133


FAILURES: Final = (errors.MagnetarError, TimeoutError)
"""The errors that `code_of` takes."""

Codes = Mapping[type, KafkaCode]

_TOPIC: Final[Codes] = {
    NotPermitted: KafkaCode.TOPIC_AUTHORIZATION_FAILED,
    errors.InvalidTopicName: KafkaCode.INVALID_TOPIC,
    errors.TopicNotFound: KafkaCode.UNKNOWN_TOPIC_OR_PARTITION,
    errors.ResourceNotFound: KafkaCode.UNKNOWN_TOPIC_OR_PARTITION,
}
# An error of any other type leaves the outcome unknown, so the code for `Exception` is retriable.
METADATA: Final[Codes] = {
    **_TOPIC,
    errors.InvalidArgument: KafkaCode.POLICY_VIOLATION,
    Exception: KafkaCode.LEADER_NOT_AVAILABLE,
}
READING: Final[Codes] = {
    **_TOPIC,
    OffsetOutOfRange: KafkaCode.OFFSET_OUT_OF_RANGE,
    errors.InvalidFrame: KafkaCode.CORRUPT_MESSAGE,
    errors.LedgerError: KafkaCode.KAFKA_STORAGE_ERROR,
    Exception: KafkaCode.NOT_LEADER_OR_FOLLOWER,
}
WRITING: Final[Codes] = {
    **_TOPIC,
    ChecksumMismatch: KafkaCode.CORRUPT_MESSAGE,
    OutOfOrder: KafkaCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
    StaleEpoch: KafkaCode.INVALID_PRODUCER_EPOCH,
    errors.TransactionAborted: KafkaCode.INVALID_PRODUCER_EPOCH,
    errors.InvalidFrame: KafkaCode.INVALID_RECORD,
    errors.MessageTooLarge: KafkaCode.MESSAGE_TOO_LARGE,
    errors.BacklogQuotaExceeded: KafkaCode.POLICY_VIOLATION,
    errors.InvalidArgument: KafkaCode.POLICY_VIOLATION,
    errors.NotSupported: KafkaCode.POLICY_VIOLATION,
    errors.ProducerBusy: KafkaCode.POLICY_VIOLATION,
    errors.TopicTerminated: KafkaCode.POLICY_VIOLATION,
    Exception: KafkaCode.NOT_LEADER_OR_FOLLOWER,
}
ADMINISTRATION: Final[Codes] = {
    **_TOPIC,
    PolicyError: KafkaCode.INVALID_CONFIG,
    errors.InvalidArgument: KafkaCode.POLICY_VIOLATION,
    errors.NotSupported: KafkaCode.POLICY_VIOLATION,
    errors.ResourceExists: KafkaCode.TOPIC_ALREADY_EXISTS,
    errors.ResourceInUse: KafkaCode.POLICY_VIOLATION,
    Exception: KafkaCode.REQUEST_TIMED_OUT,
}
ACLS: Final[Codes] = {
    NotPermitted: KafkaCode.CLUSTER_AUTHORIZATION_FAILED,
    errors.InvalidArgument: KafkaCode.INVALID_REQUEST,
    errors.ResourceNotFound: KafkaCode.INVALID_REQUEST,
    errors.NotSupported: KafkaCode.POLICY_VIOLATION,
    Exception: KafkaCode.REQUEST_TIMED_OUT,
}
FINDING: Final[Codes] = {
    NotPermitted: KafkaCode.GROUP_AUTHORIZATION_FAILED,
    Exception: KafkaCode.COORDINATOR_NOT_AVAILABLE,
}
GROUPS: Final[Codes] = {
    **FINDING,
    errors.NotOwner: KafkaCode.NOT_COORDINATOR,
    errors.ConnectionFailed: KafkaCode.NOT_COORDINATOR,
}
PENDING_OFFSETS: Final[Codes] = {
    **GROUPS,
    errors.InvalidArgument: KafkaCode.INVALID_COMMIT_OFFSET_SIZE,
    errors.TransactionAborted: KafkaCode.INVALID_PRODUCER_EPOCH,
}
SHARE_GROUPS: Final[Codes] = {
    **GROUPS,
    errors.NotSupported: KafkaCode.UNSUPPORTED_VERSION,
    errors.InvalidArgument: KafkaCode.GROUP_MAX_SIZE_REACHED,
    errors.ResourceInUse: KafkaCode.NON_EMPTY_GROUP,
}
SHARE_SESSIONS: Final[Codes] = {
    NotPermitted: KafkaCode.GROUP_AUTHORIZATION_FAILED,
    errors.NotSupported: KafkaCode.UNSUPPORTED_VERSION,
    Exception: KafkaCode.NOT_LEADER_OR_FOLLOWER,
}
SHARE_RECORDS: Final[Codes] = {
    **READING,
    NotLocked: KafkaCode.INVALID_RECORD_STATE,
    errors.ConsumerBusy: KafkaCode.UNKNOWN_SERVER_ERROR,  # clients log it, and try again
    errors.InvalidArgument: KafkaCode.UNKNOWN_SERVER_ERROR,
}
GROUP_CONFIGS: Final[Codes] = {**ADMINISTRATION, NotPermitted: KafkaCode.GROUP_AUTHORIZATION_FAILED}
FINDING_TRANSACTIONS: Final[Codes] = {
    NotPermitted: KafkaCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    errors.InvalidArgument: KafkaCode.INVALID_REQUEST,
    Exception: KafkaCode.COORDINATOR_NOT_AVAILABLE,
}
TRANSACTIONS: Final[Codes] = {
    **FINDING_TRANSACTIONS,
    errors.NotOwner: KafkaCode.NOT_COORDINATOR,
    errors.InvalidArgument: KafkaCode.INVALID_TXN_STATE,
    errors.ProducerFenced: KafkaCode.PRODUCER_FENCED,
    errors.TransactionAborted: KafkaCode.PRODUCER_FENCED,
    StillEnding: KafkaCode.CONCURRENT_TRANSACTIONS,
    UnknownProducer: KafkaCode.INVALID_PRODUCER_ID_MAPPING,
}
USERS: Final[Codes] = {
    NotPermitted: KafkaCode.CLUSTER_AUTHORIZATION_FAILED,
    errors.InvalidArgument: KafkaCode.UNACCEPTABLE_CREDENTIAL,
    errors.NotSupported: KafkaCode.UNSUPPORTED_VERSION,
    errors.ResourceNotFound: KafkaCode.RESOURCE_NOT_FOUND,
    Exception: KafkaCode.REQUEST_TIMED_OUT,
}
_PROBLEMS: Final = {
    Problem.INVALID_NAME: KafkaCode.INVALID_GROUP_ID,
    Problem.NOT_FOUND: KafkaCode.GROUP_ID_NOT_FOUND,
    Problem.NOT_EMPTY: KafkaCode.NON_EMPTY_GROUP,
    Problem.TOO_LARGE: KafkaCode.GROUP_MAX_SIZE_REACHED,
    Problem.INVALID_SESSION_TIMEOUT: KafkaCode.INVALID_SESSION_TIMEOUT,
    Problem.INCONSISTENT_PROTOCOL: KafkaCode.INCONSISTENT_GROUP_PROTOCOL,
    Problem.MEMBER_ID_REQUIRED: KafkaCode.MEMBER_ID_REQUIRED,
    Problem.UNKNOWN_MEMBER: KafkaCode.UNKNOWN_MEMBER_ID,
    Problem.FENCED_INSTANCE: KafkaCode.FENCED_INSTANCE_ID,
    Problem.ILLEGAL_GENERATION: KafkaCode.ILLEGAL_GENERATION,
    Problem.REBALANCING: KafkaCode.REBALANCE_IN_PROGRESS,
    Problem.OTHER_KIND: KafkaCode.GROUP_ID_NOT_FOUND,
    Problem.SHARED: KafkaCode.GROUP_ID_NOT_FOUND,
    Problem.NOT_SHARED: KafkaCode.GROUP_ID_NOT_FOUND,
    Problem.FENCED_EPOCH: KafkaCode.FENCED_MEMBER_EPOCH,
    Problem.STALE_EPOCH: KafkaCode.STALE_MEMBER_EPOCH,
    Problem.UNRELEASED_INSTANCE: KafkaCode.UNRELEASED_INSTANCE_ID,
    Problem.UNSUPPORTED_ASSIGNOR: KafkaCode.UNSUPPORTED_ASSIGNOR,
}


def code_of(error: Exception, codes: Codes) -> KafkaCode:
    """Return an error's code. If the credentials have ended, raise it, to close the connection."""
    if isinstance(error, errors.Unauthorized) and not isinstance(error, NotPermitted):
        raise error
    if (code := own_code(error, KafkaCode)) is not None:
        return code
    if isinstance(error, GroupError):
        return _PROBLEMS[error.problem]
    return next(codes[kind] for kind in type(error).__mro__ if kind in codes)


def described(error: Exception, codes: Codes) -> tuple[KafkaCode, str]:
    """Return the code and the message for a response. It raises what `code_of` raises."""
    return code_of(error, codes), shortened(str(error)) or "the request timed out; try again"
