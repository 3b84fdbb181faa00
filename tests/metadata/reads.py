"""Records what a session reads."""

from functools import partial


def recorded_reads(session) -> list[str]:
    """Return a list that gets each path that is read or listed, except the root."""
    reads: list[str] = []

    def record(read, path):
        if path != "/":
            reads.append(path)
        return read(path)

    session.get = partial(record, session.get)
    session.children = partial(record, session.children)
    return reads
