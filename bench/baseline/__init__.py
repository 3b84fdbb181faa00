"""The baseline: a bare data path that shows how fast Python can be on this machine.

It has one topic, producer, consumer and broker, and three bookies with a write-once log and
fdatasync. Every hop checks a CRC32C. Clients use gRPC with raw frames, and bookies use framed TCP.
An entry is acknowledged when two bookies have synced it. There is no metadata, recovery or error
handling, so do not build on this code.

Start reading at `bench.baseline.cluster`. `python -m bench.baseline` runs it alone.
"""
