"""Maps a value to one of a number of buckets, exactly as RabbitMQ's consistent-hash exchange does.

That is jump hashing (Lamping and Veach), with Erlang's `phash2` as the seed of its `exs1024`.
"""

import struct
from collections.abc import Iterator
from functools import lru_cache
from itertools import count, islice
from typing import Final

from broker.features.queues.routing.table import encode_table

_MASK_21: Final = (1 << 21) - 1
_MASK_32: Final = (1 << 32) - 1
_MASK_64: Final = (1 << 64) - 1
_GOLDEN_RATIO: Final = 0x9E3779B9
_ATOMS: Final = {None: 45914356, True: 506293, False: 7111573}
"""The hashes of Erlang's `undefined`, `true` and `false`."""


def seed_of(value: object) -> int:
    """Return the seed for a routing key, a property or a header. None stands for a missing one."""
    match value:
        case None | bool():
            return _ATOMS[value]
        case int():
            return value
        case str():
            return _phash2(value.encode())
        case bytes():
            return _phash2(value)
    return _phash2(encode_table({"": value}))


@lru_cache(maxsize=4096)
def bucket_of(seed: int, buckets: int) -> int:
    """Return a number below `buckets`. With one more bucket, it is the same or the new one."""
    bucket, following, numbers = 0, 0, _uniform(seed)
    while following < buckets:
        bucket = following
        following = int((bucket + 1) / next(numbers))
    return bucket


def _phash2(data: bytes) -> int:
    """Return 27 bits of Jenkins's lookup2, with Erlang's initial value for binaries."""
    a, b, c = _GOLDEN_RATIO, _GOLDEN_RATIO, 13 * _GOLDEN_RATIO & _MASK_32
    if data:
        whole = len(data) - len(data) % 12
        x, y, z = struct.unpack("<III", data[whole:].ljust(12, b"\0"))
        for block in (*struct.iter_unpack("<III", data[:whole]), (x, y, (z << 8) + len(data))):
            a, b, c = a + block[0], b + block[1], (c + block[2]) & _MASK_32
            for first, second, third in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):
                a = ((a - b - c) ^ (c >> first)) & _MASK_32
                b = ((b - c - a) ^ (a << second)) & _MASK_32
                c = ((c - a - b) ^ (b >> third)) & _MASK_32
    return c & ((1 << 27) - 1)


def _uniform(seed: int) -> Iterator[float]:
    """Yield numbers between 0 and 1 from Vigna's xorshift1024*."""
    a, b, c = ((seed + 1) * one & _MASK_21 for one in (2_097_131, 2_097_133, 2_097_143))
    state = [*islice(_xorshift64(a << 43 | b << 22 | c << 1 | 1), 16)][::-1]
    for at in count():
        first, second = state[at % 16], state[(at + 1) % 16]
        second ^= second << 31 & _MASK_64
        state[(at + 1) % 16] = mixed = first ^ first >> 30 ^ second ^ second >> 11
        yield (mixed * 1_181_783_497_276_652_981 & _MASK_64) / (1 << 64)


def _xorshift64(state: int) -> Iterator[int]:
    while True:
        state ^= state >> 12
        state ^= state << 25 & _MASK_64
        state ^= state >> 27
        yield state * 2_685_821_657_736_338_717 & _MASK_64
