"""Translates between the registered addresses of brokers and their addresses for clients."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from broker.protocols.grpc_tls import is_encrypted
from broker.protocols.rpc.stream_writer import Context
from magnetar.wire.listener_name import LISTENER_HEADER
from metadata.brokers import BrokerRegistration, broker_at


@dataclass(frozen=True, slots=True)
class ClientAddresses:
    """The broker addresses as one client sees them.

    If the client names a listener, it gets the addresses of that listener. Otherwise it gets TLS
    addresses if it connected with TLS, and plaintext addresses if it did not.
    """

    brokers: Sequence[BrokerRegistration]
    listener: str
    encrypted: bool

    @classmethod
    def of(cls, brokers: Sequence[BrokerRegistration], context: Context) -> ClientAddresses:
        listener = dict(context.invocation_metadata() or ()).get(LISTENER_HEADER, "")
        return cls(brokers, str(listener).lower(), is_encrypted(context))

    def outward(self, registered: str) -> str | None:
        """Convert a broker's registered address to the address that this client should use.

        Return None if the client has no direct address for that broker. The client's streams must
        then be relayed.
        """
        broker = broker_at(self.brokers, registered)
        if broker is None:
            return None if self.listener else registered
        address = self._address_of(broker)
        # An address that several brokers share is a load balancer's, and may lead to any of them.
        return None if self.listener and len(self._brokers_at(address)) > 1 else address

    def direct(self) -> list[str]:
        """Return the addresses that lead this client to exactly one broker each."""
        counts = Counter(map(self._address_of, self.brokers))
        return [address for address, count in counts.items() if address and count == 1]

    def inward(self, address: str) -> str:
        """Convert an address that the client uses to the broker's registered address."""
        found = self._brokers_at(address) if address else []
        return str(found[0].address) if len(found) == 1 else address

    def _address_of(self, broker: BrokerRegistration) -> str | None:
        if self.listener:
            address = broker.listeners.get(self.listener)
        else:
            address = broker.tls_address if self.encrypted else broker.plain_address
        return None if address is None else str(address)

    def _brokers_at(self, address: str | None) -> list[BrokerRegistration]:
        return [one for one in self.brokers if self._address_of(one) == address]
