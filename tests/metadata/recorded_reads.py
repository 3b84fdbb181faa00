"""Records the reads of a session."""


def record_reads(store, below=""):
    """Return a list to which the path of each later `get` and `children` is added."""
    found = []

    def recording(read):
        def call(path):
            if path.startswith(below):
                found.append(path)
            return read(path)

        return call

    store.get = recording(store.get)
    store.children = recording(store.children)
    return found
