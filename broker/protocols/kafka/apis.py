"""The supported APIs, and the frames of their requests and responses.

    request:   i32 size of the rest, i16 key, i16 version, i32 correlation id, client id, message
    response:  i32 size of the rest, i32 correlation id, message

In a flexible version, tagged fields precede the message, except in the response to ApiVersions.
"""

import struct
from typing import Any, Final, NamedTuple

from broker.protocols.kafka import produce_codec
from broker.protocols.kafka.codec import KafkaReader, Parts, decode, encode
from broker.protocols.kafka.messages import (
    acls,
    cluster,
    commits,
    consumers,
    groups,
    inspection,
    maintenance,
    quotas,
    records,
    shares,
    topics,
    users,
)
from broker.protocols.kafka.messages import transactions as txn
from magnetar.errors import InvalidFrame

SIZE: Final = struct.Struct(">i")
REQUEST_HEADER: Final = struct.Struct(">hhih")
FLEXIBLE_RESPONSE_HEADER: Final = struct.Struct(">iix")
NEVER: Final = 0x7FFF


class Api(NamedTuple):
    """One of Kafka's APIs: its key, its supported versions, and the types of its messages."""

    key: int
    min_version: int
    max_version: int
    flexible_from: int
    request: type[Any]
    response: type[Any]


PRODUCE: Final = Api(0, 0, 9, 9, records.ProduceRequest, records.ProduceResponse)
API_VERSIONS: Final = Api(18, 0, 4, 3, cluster.ApiVersionsRequest, cluster.ApiVersionsResponse)
APIS: Final = {
    one.key: one
    for one in (
        # librdkafka compresses only if Produce and FindCoordinator begin at version 0.
        PRODUCE,
        Api(1, 4, 12, 12, records.FetchRequest, records.FetchResponse),
        Api(2, 1, 11, 6, records.ListOffsetsRequest, records.ListOffsetsResponse),
        Api(3, 0, 12, 9, cluster.MetadataRequest, cluster.MetadataResponse),
        Api(8, 2, 9, 8, commits.OffsetCommitRequest, commits.OffsetCommitResponse),
        Api(9, 1, 9, 6, commits.OffsetFetchRequest, commits.OffsetFetchResponse),
        Api(10, 0, 4, 3, cluster.FindCoordinatorRequest, cluster.FindCoordinatorResponse),
        Api(11, 0, 9, 6, groups.JoinGroupRequest, groups.JoinGroupResponse),
        Api(12, 0, 4, 4, groups.HeartbeatRequest, groups.HeartbeatResponse),
        Api(13, 0, 5, 4, groups.LeaveGroupRequest, groups.LeaveGroupResponse),
        Api(14, 0, 5, 4, groups.SyncGroupRequest, groups.SyncGroupResponse),
        Api(15, 0, 5, 5, groups.DescribeGroupsRequest, groups.DescribeGroupsResponse),
        Api(16, 0, 5, 3, groups.ListGroupsRequest, groups.ListGroupsResponse),
        Api(17, 0, 1, NEVER, cluster.SaslHandshakeRequest, cluster.SaslHandshakeResponse),
        API_VERSIONS,
        Api(19, 2, 7, 5, topics.CreateTopicsRequest, topics.CreateTopicsResponse),
        Api(20, 1, 6, 4, topics.DeleteTopicsRequest, topics.DeleteTopicsResponse),
        Api(21, 0, 2, 2, records.DeleteRecordsRequest, records.DeleteRecordsResponse),
        Api(22, 0, 4, 2, records.InitProducerIdRequest, records.InitProducerIdResponse),
        Api(24, 0, 3, 3, txn.AddPartitionsToTxnRequest, txn.PartitionsResponse),
        Api(25, 0, 3, 3, txn.AddOffsetsToTxnRequest, txn.TxnResponse),
        Api(26, 0, 3, 3, txn.EndTxnRequest, txn.TxnResponse),
        Api(28, 0, 3, 3, txn.TxnOffsetCommitRequest, txn.PartitionsResponse),
        Api(29, 1, 3, 2, acls.DescribeAclsRequest, acls.DescribeAclsResponse),
        Api(30, 1, 3, 2, acls.CreateAclsRequest, acls.CreateAclsResponse),
        Api(31, 1, 3, 2, acls.DeleteAclsRequest, acls.DeleteAclsResponse),
        Api(32, 1, 4, 4, topics.DescribeConfigsRequest, topics.DescribeConfigsResponse),
        Api(33, 0, 2, 2, topics.AlterConfigsRequest, topics.AlterConfigsResponse),
        Api(35, 1, 5, 2, inspection.DescribeLogDirsRequest, inspection.DescribeLogDirsResponse),
        Api(36, 0, 2, 2, cluster.SaslAuthenticateRequest, cluster.SaslAuthenticateResponse),
        Api(37, 0, 3, 2, topics.CreatePartitionsRequest, topics.CreatePartitionsResponse),
        Api(42, 0, 2, 2, groups.DeleteGroupsRequest, groups.DeleteGroupsResponse),
        Api(43, 0, 2, 2, maintenance.ElectLeadersRequest, maintenance.ElectLeadersResponse),
        Api(44, 0, 1, 1, topics.IncrementalAlterConfigsRequest, topics.AlterConfigsResponse),
        Api(
            45,
            0,
            1,
            0,
            maintenance.AlterPartitionReassignmentsRequest,
            maintenance.AlterPartitionReassignmentsResponse,
        ),
        Api(
            46,
            0,
            0,
            0,
            maintenance.ListPartitionReassignmentsRequest,
            maintenance.ListPartitionReassignmentsResponse,
        ),
        Api(47, 0, 0, NEVER, commits.OffsetDeleteRequest, commits.OffsetDeleteResponse),
        Api(48, 0, 1, 1, quotas.DescribeClientQuotasRequest, quotas.DescribeClientQuotasResponse),
        Api(49, 0, 1, 1, quotas.AlterClientQuotasRequest, quotas.AlterClientQuotasResponse),
        Api(
            50,
            0,
            0,
            0,
            users.DescribeUserScramCredentialsRequest,
            users.DescribeUserScramCredentialsResponse,
        ),
        Api(
            51,
            0,
            0,
            0,
            users.AlterUserScramCredentialsRequest,
            users.AlterUserScramCredentialsResponse,
        ),
        Api(60, 0, 2, 0, cluster.DescribeClusterRequest, cluster.DescribeClusterResponse),
        Api(61, 0, 0, 0, inspection.DescribeProducersRequest, inspection.DescribeProducersResponse),
        Api(65, 0, 0, 0, txn.DescribeTransactionsRequest, txn.DescribeTransactionsResponse),
        Api(66, 0, 1, 0, txn.ListTransactionsRequest, txn.ListTransactionsResponse),
        Api(
            68,
            0,
            1,
            0,
            consumers.ConsumerGroupHeartbeatRequest,
            consumers.ConsumerGroupHeartbeatResponse,
        ),
        Api(
            69,
            0,
            0,
            0,
            consumers.ConsumerGroupDescribeRequest,
            consumers.ConsumerGroupDescribeResponse,
        ),
        Api(
            74,
            0,
            1,
            0,
            inspection.ListConfigResourcesRequest,
            inspection.ListConfigResourcesResponse,
        ),
        Api(
            75,
            0,
            0,
            0,
            cluster.DescribeTopicPartitionsRequest,
            cluster.DescribeTopicPartitionsResponse,
        ),
        Api(
            76, 1, 1, 0, shares.ShareGroupHeartbeatRequest, consumers.ConsumerGroupHeartbeatResponse
        ),
        Api(77, 1, 1, 0, shares.ShareGroupDescribeRequest, shares.ShareGroupDescribeResponse),
        Api(78, 1, 2, 0, shares.ShareFetchRequest, shares.ShareFetchResponse),
        Api(79, 1, 2, 0, shares.ShareAcknowledgeRequest, shares.ShareAcknowledgeResponse),
        Api(90, 0, 1, 0, shares.DescribeOffsetsRequest, shares.DescribeOffsetsResponse),
        Api(91, 0, 0, 0, shares.AlterOffsetsRequest, shares.AlterOffsetsResponse),
        Api(92, 0, 0, 0, shares.DeleteOffsetsRequest, shares.DeleteOffsetsResponse),
    )
}
_CLIENT_ID_AT: Final = REQUEST_HEADER.size


class Header(NamedTuple):
    """The header of a request."""

    api: Api
    version: int
    correlation_id: int
    client_id: str = ""

    @property
    def is_flexible(self) -> bool:
        """Whether this version has varint lengths and tagged fields."""
        return self.version >= self.api.flexible_from


def parse_request(frame: bytes) -> tuple[Header, Any]:
    """Decode a frame without its size. Raises InvalidFrame.

    For a newer version of ApiVersions, the message is None, and the header has version 0.
    """
    try:
        key, version, correlation_id, id_bytes = REQUEST_HEADER.unpack_from(frame)
        if key == API_VERSIONS.key and version > API_VERSIONS.max_version:
            return Header(API_VERSIONS, 0, correlation_id), None
        api = APIS.get(key)
        if api is None or not api.min_version <= version <= api.max_version:
            raise InvalidFrame(f"unsupported request with API key {key} and version {version}")
        at = _CLIENT_ID_AT + id_bytes if id_bytes > 0 else _CLIENT_ID_AT
        if at > len(frame):
            raise IndexError
        client_id = frame[_CLIENT_ID_AT:at].decode("utf-8", "ignore")
        header = tuple.__new__(Header, (api, version, correlation_id, client_id))  # faster
        if is_flexible := header.is_flexible:
            at = _after_tags(frame, at) if frame[at] else at + 1
    except IndexError, struct.error:
        raise InvalidFrame("invalid request: its header is truncated") from None
    request = None
    if api is PRODUCE and version == produce_codec.VERSION:
        request = produce_codec.decode_request(frame, at)
    return header, request or decode(api.request, version, is_flexible, KafkaReader(frame, at))


def _after_tags(frame: bytes, at: int) -> int:
    reader = KafkaReader(frame, at)
    reader.skip_tags()
    return reader.at


def response_frame(header: Header, response: object) -> bytes:
    """Encode the response to the request with this header, including its size."""
    if (
        isinstance(response, records.ProduceResponse)
        and header.version == produce_codec.VERSION
        and (body := produce_codec.encode_response(response))
    ):
        size_bytes = FLEXIBLE_RESPONSE_HEADER.size - SIZE.size + len(body)
        return FLEXIBLE_RESPONSE_HEADER.pack(size_bytes, header.correlation_id) + body
    has_tags = header.is_flexible and header.api is not API_VERSIONS
    parts: Parts = [b"", SIZE.pack(header.correlation_id), b"\0" * has_tags]
    encode(response, header.version, header.is_flexible, parts)
    parts[0] = SIZE.pack(sum(map(len, parts)))
    return b"".join(parts)
