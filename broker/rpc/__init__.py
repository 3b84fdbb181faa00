"""The gRPC server in front of `broker.broker`: frames in, frames out, no rule of its own.

Start at `service`, which has a handler for each method. `stream_codec` translates between frames
and `broker.api`; `relay` passes a stream on to an owner that the client cannot reach.
"""
