"""The operation that moves dead letters back."""

from broker.access.context import require_principal
from broker.access.rules import Resource
from broker.api.requests import RedriveProgress, RedriveRequest
from broker.service.administration.operation import changes
from broker.service.broker import Broker


def _on_source(request: RedriveRequest) -> Resource:
    return Resource.named(topic=request.topic, subscription=request.subscription)


class DeadLetters:
    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    @changes("topics.redrive", on=_on_source)
    async def redrive(self, request: RedriveRequest) -> RedriveProgress:
        """Move the dead letters of all partitions, and return the counts."""
        return await self._broker.redrive_everywhere(require_principal(), request)
