"""Exchanges and their bindings."""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from magnetar.admin.codec import read, table_text
from magnetar.admin.exchange_values import (
    MAX_DEFINITIONS_BYTES,
    BindingInfo,
    ExchangeInfo,
    UnroutableList,
)
from magnetar.admin.topology_pages import NAMESPACE, all_pages
from magnetar.admin.transport import Transport, invoke
from magnetar.errors import InvalidArgument, OperationTimeout
from magnetar.wire import admin_pb2 as pb


class Exchanges:
    """Reads and changes exchanges and bindings, as `client.admin.exchanges`.

    Once a change has returned, every broker routes accordingly.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def list(self, *, namespace: str = NAMESPACE) -> tuple[ExchangeInfo, ...]:
        """List the exchanges, including the built-in ones.

        Args:
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The exchanges, sorted by name.
        """
        transport = self._transport
        return await all_pages(transport, "ListExchanges", namespace, "exchanges", ExchangeInfo)

    async def get(self, name: str, *, namespace: str = NAMESPACE) -> ExchangeInfo:
        """Return one exchange.

        Args:
            name: The exchange's name.
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The exchange.

        Raises:
            ResourceNotFound: The exchange does not exist.
        """
        request = pb.ExchangeRequest(namespace=namespace, exchange=name)
        reply = await invoke(self._transport, "GetExchange", request, pb.ExchangeReply)
        return read(ExchangeInfo, reply.exchange)

    async def create(
        self,
        name: str,
        type: str = "direct",
        *,
        durable: bool = True,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Mapping[str, Any] | None = None,
        dry_run: bool = False,
        namespace: str = NAMESPACE,
    ) -> None:
        """Create an exchange, unless an equal one exists.

        Args:
            name: The exchange's name. It must not begin with `amq.`.
            type: `direct`, `fanout`, `topic`, `headers`, `x-consistent-hash` or
                `x-delayed-message`.
            durable: What AMQP clients must declare. Every exchange survives a restart.
            auto_delete: Delete the exchange with its last binding.
            internal: Accept messages only from other exchanges.
            arguments: `alternate-exchange` names the exchange for messages that match no binding.
                `x-delayed-type` is the type by which a delayed exchange routes. `hash-header` or
                `hash-property` names what a consistent-hash exchange hashes instead of the key.
            dry_run: Only check the call.
            namespace: The namespace, as `tenant/namespace`.

        Raises:
            ResourceExists: The exchange exists with other settings.
            NotSupported: The type is unknown.
        """
        request = pb.CreateExchangeRequest(
            namespace=namespace,
            exchange=name,
            type=type,
            durable=durable,
            auto_delete=auto_delete,
            internal=internal,
            arguments=table_text(arguments),
            dry_run=dry_run,
        )
        await invoke(self._transport, "CreateExchange", request, pb.DoneReply)

    async def delete(
        self, name: str, *, if_unused: bool = False, namespace: str = NAMESPACE
    ) -> None:
        """Delete an exchange with its bindings and its delayed messages.

        Args:
            name: The exchange's name.
            if_unused: Refuse if the exchange is the source of a binding.
            namespace: The namespace, as `tenant/namespace`.

        Raises:
            ResourceNotFound: The exchange does not exist.
            ResourceInUse: The condition does not hold.
        """
        request = pb.DeleteExchangeRequest(namespace=namespace, exchange=name, if_unused=if_unused)
        await invoke(self._transport, "DeleteExchange", request, pb.DoneReply)

    async def bind(
        self,
        exchange: str,
        destination: str,
        routing_key: str = "",
        *,
        arguments: Mapping[str, Any] | None = None,
        to_exchange: bool = False,
        dry_run: bool = False,
        namespace: str = NAMESPACE,
    ) -> None:
        """Add a binding, unless it exists.

        Args:
            exchange: The source of the messages.
            destination: The name of the queue that gets them.
            routing_key: The key to match. For a topic exchange, `*` matches one word and `#` any
                number of words.
            arguments: For a headers exchange, the headers to match, and `x-match`.
            to_exchange: The destination is an exchange.
            dry_run: Only check the call. The exchange and the destination need not exist yet.
            namespace: The namespace, as `tenant/namespace`.

        Raises:
            ResourceNotFound: The exchange or the destination does not exist.
        """
        request = pb.BindingRequest(
            namespace=namespace,
            exchange=exchange,
            destination=destination,
            routing_key=routing_key,
            arguments=table_text(arguments),
            to_exchange=to_exchange,
            dry_run=dry_run,
        )
        await invoke(self._transport, "CreateBinding", request, pb.DoneReply)

    async def unbind(
        self,
        exchange: str,
        destination: str,
        routing_key: str = "",
        *,
        arguments: Mapping[str, Any] | None = None,
        to_exchange: bool = False,
        namespace: str = NAMESPACE,
    ) -> None:
        """Remove the binding that has exactly these values.

        Args:
            exchange: The source of the messages.
            destination: The name of the queue that gets them.
            routing_key: The binding's key.
            arguments: The binding's arguments.
            to_exchange: The destination is an exchange.
            namespace: The namespace, as `tenant/namespace`.

        Raises:
            ResourceNotFound: There is no such binding.
        """
        request = pb.BindingRequest(
            namespace=namespace,
            exchange=exchange,
            destination=destination,
            routing_key=routing_key,
            arguments=table_text(arguments),
            to_exchange=to_exchange,
        )
        await invoke(self._transport, "DeleteBinding", request, pb.DoneReply)

    async def bindings(self, *, namespace: str = NAMESPACE) -> tuple[BindingInfo, ...]:
        """List the bindings.

        Args:
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The bindings, sorted by exchange and destination.
        """
        return await all_pages(self._transport, "ListBindings", namespace, "bindings", BindingInfo)

    async def route(
        self,
        exchange: str,
        routing_key: str = "",
        *,
        headers: Mapping[str, Any] | None = None,
        namespace: str = NAMESPACE,
    ) -> tuple[str, ...]:
        """Find the queues that a message would reach, without publishing one.

        Args:
            exchange: The exchange's name.
            routing_key: The message's routing key.
            headers: The message's headers.
            namespace: The namespace, as `tenant/namespace`.

        Returns:
            The sorted names of the queues.

        Raises:
            ResourceNotFound: The exchange does not exist.
        """
        request = pb.RouteRequest(
            namespace=namespace,
            exchange=exchange,
            routing_key=routing_key,
            headers=table_text(headers),
        )
        return tuple((await invoke(self._transport, "RouteMessage", request, pb.NamesReply)).names)

    async def unroutable(self, *, namespace: str = "") -> UnroutableList:
        """Count the messages that reached no queue, per exchange, since the brokers started.

        Args:
            namespace: Only the exchanges of this namespace, as `tenant/namespace`.

        Returns:
            The counts and the last routing keys of those exchanges that the caller may bind.
        """
        request = pb.ListUnroutableRequest(namespace=namespace)
        reply = await invoke(self._transport, "ListUnroutable", request, pb.UnroutableReply)
        return read(UnroutableList, reply)

    async def import_definitions(
        self,
        definitions: Mapping[str, Any],
        *,
        vhosts: Mapping[str, str] | None = None,
        dry_run: bool = False,
    ) -> dict[str, Any]:
        """Import RabbitMQ's virtual hosts, users, permissions, policies, exchanges and queues.

        Everything is checked before the first change. It is safe to repeat an import.

        Args:
            definitions: The parsed output of `rabbitmqctl export_definitions`.
            vhosts: Other namespaces for virtual hosts. An empty one leaves the virtual host out.
            dry_run: Only check and report.

        Returns:
            The report, with the keys `namespaces`, `users`, `administrators`, `left_out` and
            `notes`.

        Raises:
            InvalidArgument: A value is invalid, or a limit is too low.
            ResourceExists: A queue or an exchange exists with other settings.
        """
        text = json.dumps(definitions, separators=(",", ":"))
        if len(text) > MAX_DEFINITIONS_BYTES:
            raise InvalidArgument(
                f"the definitions have {len(text):,} bytes, and the limit is"
                f" {MAX_DEFINITIONS_BYTES:,}; export one virtual host at a time"
            )
        request = pb.ImportDefinitionsRequest(document=text, vhosts=vhosts, dry_run=dry_run)
        reply = await invoke(self._transport, "ImportDefinitions", request, pb.DefinitionsReply)
        report: dict[str, Any] = json.loads(reply.document)
        request.is_continued = True
        while remaining := reply.remaining:
            reply = await invoke(self._transport, "ImportDefinitions", request, pb.DefinitionsReply)
            if reply.remaining >= remaining:
                raise OperationTimeout(
                    f"the import makes no progress, and {reply.remaining:,} changes remain; check"
                    " whether its queues expire or are deleted, and import again"
                )
        return report

    async def export_definitions(self, namespaces: Sequence[str] = ()) -> dict[str, Any]:
        """Export definitions that RabbitMQ and `import_definitions` can read.

        Args:
            namespaces: The namespaces, as `tenant/namespace`. None at all means those that the
                caller administers.

        Returns:
            The definitions. Only a superuser gets the users' password hashes.

        Raises:
            ResourceNotFound: A namespace does not exist.
            InvalidArgument: Two of their tenants have different users with the same name.
        """
        names = [namespaces] if isinstance(namespaces, str) else namespaces
        request = pb.ExportDefinitionsRequest(namespaces=names)
        reply = await invoke(self._transport, "ExportDefinitions", request, pb.DefinitionsReply)
        document: dict[str, Any] = json.loads(reply.document)
        return document
