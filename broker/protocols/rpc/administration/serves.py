"""Says which operation a gRPC handler serves."""

from collections.abc import Callable
from typing import Final

from broker.service.administration import operations as ops

OPERATIONS: Final[dict[str, ops.Operation]] = {}
"""By the name of the call."""


def serves[Handler: Callable[..., object]](operation: ops.Declared) -> Callable[[Handler], Handler]:
    """Authorize and audit a call as `operation`, the method that its handler calls."""

    def register(handler: Handler) -> Handler:
        OPERATIONS[handler.__name__] = ops.operation_of(operation)
        return handler

    return register
