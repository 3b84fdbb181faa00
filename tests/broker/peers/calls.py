"""Records, delays or fails the admin calls between clusters."""

from typing import NamedTuple

from google.protobuf.message import Message

from magnetar.admin.any_broker import AnyBroker


class Call(NamedTuple):
    method: str
    request: Message

    @property
    def names(self) -> list[str]:
        """The tenants, namespaces and topics whose settings it carries."""
        return [one.name for one in getattr(self.request, "items", ())]


class PeerCalls:
    """`before` is awaited with each call, and may wait or raise."""

    def __init__(self, monkeypatch) -> None:
        self.made: list[Call] = []
        self.before = None
        call = AnyBroker.call

        async def recorded(transport, method, request):
            if transport._connections.settings.only_listed:
                self.made.append(Call(method, request))
                if self.before is not None:
                    await self.before(self.made[-1])
            return await call(transport, method, request)

        monkeypatch.setattr(AnyBroker, "call", recorded)
