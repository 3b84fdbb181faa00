"""Frames of a multiplexed call."""

from magnetar.wire import broker_pb2 as pb


def opening(stream_id, payload, method="Produce"):
    return pb.MultiplexFrame(
        open=[pb.OpenStream(stream_id=stream_id, method=method)],
        stream_ids=[stream_id],
        lengths=[len(payload)],
        data=payload,
    ).SerializeToString()
