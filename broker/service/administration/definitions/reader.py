"""Converts the definitions that RabbitMQ exports, and lists what it leaves out."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from shlex import quote
from typing import Any, Final

from broker.features.queues.routing.policies import CLASSIC, QUORUM, policy_keys
from broker.features.queues.routing.topology import BUILT_IN
from broker.features.queues.routing.values import DELAYED_TYPE, RESERVED_PREFIX, MatchType
from broker.service.administration.definitions.values import (
    MANAGEMENT,
    MONITORING,
    OPERATOR_POLICY,
    OWN_DEFAULTS,
    Definitions,
    NamespaceDefinitions,
    namespace_of,
)
from magnetar.abridge import quoted
from magnetar.admin.acl_values import PatternPermission
from magnetar.admin.definitions import ADMINISTRATOR, GUEST, Entry, User, user_of
from magnetar.admin.exchange_values import (
    EXCHANGE_ARGUMENTS,
    QUEUE_ARGUMENTS,
    BindingInfo,
    ExchangeInfo,
    QueueDefaults,
    QueueInfo,
    QueuePolicy,
)
from magnetar.errors import InvalidArgument
from tenants.labels import Labels, check_tags
from tenants.pattern_permissions import KINDS, check_permission
from tenants.users import check_user

DELIVERY_LIMIT: Final = 20
CONSUMER_TIMEOUT_MS: Final = 30 * 60_000
"""RabbitMQ's defaults. It has the delivery limit from version 4 on."""
MAX_ITEMS: Final = 1_000_000
"""The limit on the items that a document becomes. A user counts in each of its tenants."""
_IMPORTED: Final = ("vhosts", "exchanges", "queues", "bindings", "policies", "users", "permissions")
_ALSO_READ: Final = ("parameters", "topic_permissions", "metadata", OWN_DEFAULTS)
_OF_NO_USE: Final = ("internal_cluster_id", "imported_definition_hash_value")
_LOST_WITH_TAGS: Final = {
    MANAGEMENT: "",
    ADMINISTRATOR: "",
    MONITORING: "it reads all imported queues, but only administrators list connections",
    "policymaker": "only administrators of the tenant change policies",
}


def read_definitions(
    document: object,
    tenant: str,
    vhosts: Mapping[str, str],
    into: str = "",
    max_items: int = MAX_ITEMS,
) -> Definitions:
    """Convert a parsed document. Raises InvalidArgument.

    `vhosts` gives virtual hosts other namespaces, or "" to leave them out. `into` is the namespace
    for all items, which excludes users. `tenant` gets the users of a document without namespaces.
    `max_items` limits the exchanges, queues and bindings of each namespace.
    """
    if not isinstance(document, dict) or not any(x in document for x in (*_IMPORTED, "parameters")):
        raise InvalidArgument(
            "the file has no definitions; create it with `rabbitmqctl export_definitions`"
        )
    return _DefinitionsReader(Entry("the file", document), vhosts, into, max_items).read(tenant)


class _DefinitionsReader:
    def __init__(self, file: Entry, vhosts: Mapping[str, str], into: str, max_items: int) -> None:
        self._file = file
        self._found = Definitions(OWN_DEFAULTS in file.fields)
        self._leave_out = self._found.leave_out
        self._max_items = max_items
        self._chosen = {"/": into} if into else vhosts
        self._found.listed.update(namespace_of(one) for one in vhosts.values() if one)
        self._is_one_host = bool(into)
        self._hosts: dict[str, NamespaceDefinitions | None] = {}
        self._skipped: set[tuple[str, str, str]] = set()
        self._restricted: set[tuple[str, str]] = set()
        """The users and virtual hosts with topic permissions."""

    def read(self, tenant: str) -> Definitions:
        file, unnamed = self._file, self._host_of_file()
        if "metadata" in file.fields:  # the export of one virtual host
            self._virtual_host(file, unnamed)
        for entry in () if self._is_one_host else file.entries("vhosts"):
            self._virtual_host(entry, entry.get("name", str))
        for section, add in (
            (OWN_DEFAULTS, self._own_defaults),
            ("policies", self._policy),
            ("parameters", self._parameter),
            ("exchanges", self._exchange),
            ("queues", self._queue),
            ("bindings", self._binding),
            ("topic_permissions", self._topic_permission),
            ("permissions", self._permission),
        ):
            for entry in file.entries(section):
                host = "/" if self._is_one_host else entry.get("vhost", str, unnamed)
                if (namespace := self._namespace(host)) is not None:
                    add(entry, host, namespace)
                    self._check_items(host, namespace)
        for host, namespace in self._hosts.items():
            if namespace is not None:
                for description in self._discarded(host, namespace):
                    self._leave_out(description)
        if unused := sorted(self._chosen.keys() - self._hosts.keys() - {"/" * self._is_one_host}):
            raise InvalidArgument(f"the file has no virtual host {quoted(unused[0])}; fix --vhost")
        self._users(tenant)
        for section, items in file.fields.items():
            if section not in (*_IMPORTED, *_ALSO_READ) and isinstance(items, list | dict):
                for item in filter(_is_of_use, items):
                    self._leave_out(_described(section, item))
        return self._found

    def _check_items(self, host: str, namespace: NamespaceDefinitions) -> None:
        count = len(namespace.exchanges) + len(namespace.queues) + len(namespace.bindings)
        if count > self._max_items:
            raise InvalidArgument(
                f"virtual host {quoted(host)} has more than {self._max_items:,} exchanges, queues"
                " and bindings; raise the setting exchanges.max_items"
            )

    # --- virtual hosts

    def _host_of_file(self) -> str:
        """Return the virtual host of the items that name none: `/`, unless its name is chosen."""
        name = self._file.get("original_vhost_name", str, "/")
        if name in self._chosen and not self._is_one_host:
            return name
        if name != "/" and "/" not in self._chosen:
            self._found.notes.append(
                f"the export of virtual host {quoted(name)} goes to {namespace_of('/')}; for its"
                f" clients to keep their URL, give --vhost {quote(f'{name}={namespace_of(name)}')}"
            )
        return "/"

    def _namespace(self, host: str) -> NamespaceDefinitions | None:
        if host not in self._hosts:
            name = namespace_of(self._chosen.get(host, host))
            if self._chosen.get(host) == "":
                self._hosts[host] = None
                self._leave_out(f"virtual host {quoted(host)}, with all its content")
            elif name in self._found.namespaces:
                raise InvalidArgument(
                    f"two virtual hosts would become {name}; give {quoted(host)} another"
                    " namespace with --vhost"
                )
            else:
                made = NamespaceDefinitions(defaults=self._defaults())
                self._hosts[host] = self._found.namespaces[name] = made
        return self._hosts[host]

    def _defaults(self) -> QueueDefaults:
        file = self._file
        version = file.get("rabbit_version", str, "") or file.get("rabbitmq_version", str, "")
        if not version or self._found.is_own:
            return QueueDefaults()
        limit = None if version.startswith(("2.", "3.")) else DELIVERY_LIMIT
        return QueueDefaults("", limit, CONSUMER_TIMEOUT_MS)

    def _virtual_host(self, entry: Entry, host: str) -> None:
        if (namespace := self._namespace(host)) is None:
            return
        self._found.listed.add(namespace_of(self._chosen.get(host, host)))
        metadata, where = entry.part("metadata"), f"of virtual host {quoted(host)}"
        kind = entry.get("default_queue_type", str, metadata.get("default_queue_type", str, ""))
        if kind in (CLASSIC, QUORUM):
            namespace.defaults = replace(namespace.defaults, queue_type=kind)
        elif kind not in ("", "undefined"):
            self._leave_out(f"default queue type {quoted(kind)} {where}: not supported")
        description = entry.get("description", str, metadata.get("description", str, ""))
        tags = tuple(entry.words("tags") or metadata.words("tags"))
        labels = Labels("" if description == "Default virtual host" else description, tags)
        if any(labels) and entry is not self._file:
            self._found.labels[namespace_of(self._chosen.get(host, host))] = labels
        if metadata.fields.get("protected_from_deletion"):
            self._leave_out(f"protected_from_deletion {where}: not supported")
        if entry is not self._file and entry.fields.get("limits"):
            self._leave_out(f"limits {where}: use `magnetar admin tenants set-limits`")

    def _own_defaults(self, entry: Entry, _host: str, namespace: NamespaceDefinitions) -> None:
        limit, timeout_ms = (
            None if entry.fields.get(name) is None else entry.get(name, int)
            for name in ("delivery_limit", "consumer_timeout_ms")
        )
        namespace.defaults = QueueDefaults(entry.get("queue_type", str, ""), limit, timeout_ms)

    # --- policies

    def _parameter(self, entry: Entry, host: str, namespace: NamespaceDefinitions) -> None:
        if (component := entry.get("component", str, "")) == OPERATOR_POLICY:
            value = entry.part("value")
            value.fields = value.fields | {"name": entry.get("name", str)}
            self._policy(value, host, namespace, is_operator=True)
        else:
            what = f"{quoted(entry.get('name', str, ''))} in {quoted(host)}"
            self._leave_out(f"parameters: {what}: {quoted(component)} is not supported")

    def _policy(
        self,
        entry: Entry,
        host: str,
        namespace: NamespaceDefinitions,
        *,
        is_operator: bool = False,
    ) -> None:
        name, given = entry.get("name", str), entry.get("definition", dict)
        what = f"{'operator ' * is_operator}policy {quoted(name)} in {quoted(host)}"
        keys = policy_keys(is_operator=is_operator)
        if not (definition := {key: one for key, one in given.items() if key in keys}):
            self._leave_out(
                f"{what}: it has no supported key, so policies of a lower priority apply instead"
            )
            return
        for key in sorted(given.keys() - definition.keys()):
            self._leave_out(f"key {quoted(key)} of {what}: not supported")
        rest = entry.get("apply-to", str, "all"), entry.get("priority", int, 0), is_operator
        namespace.policies.append(QueuePolicy(name, entry.get("pattern", str), definition, *rest))

    # --- exchanges, queues and bindings

    def _skip(self, host: str, kind: str, name: str, why: str) -> None:
        self._skipped.add((host, kind, name))
        self._leave_out(f"{kind} {quoted(name)} in {quoted(host)}: {why}")

    def _discarded(self, host: str, namespace: NamespaceDefinitions) -> Iterator[str]:
        """Describe the messages that would go to an exchange that is left out."""
        exchanges = [("exchange", one.name, one.arguments) for one in namespace.exchanges]
        queues = [("queue", one.name, one.arguments) for one in namespace.queues]
        policies = [("policy", one.name, one.definition) for one in namespace.policies]
        for what, key, items in (
            ("unroutable messages", "alternate-exchange", exchanges + policies),
            ("dead letters", "x-dead-letter-exchange", queues),
            ("dead letters", "dead-letter-exchange", policies),
        ):
            for kind, name, table in items:
                target = table.get(key)
                if isinstance(target, str) and (host, "exchange", target) in self._skipped:
                    yield (
                        f"{what} of {kind} {quoted(name)} in {quoted(host)}: they are discarded,"
                        f" because exchange {quoted(target)} is left out"
                    )

    def _arguments(self, entry: Entry, what: str, known: Iterable[str]) -> dict[str, Any]:
        arguments = {}
        for name, value in entry.get("arguments", dict, {}).items():
            if name in known:
                arguments[name] = value
            else:
                self._leave_out(
                    f"argument {quoted(name)} = {quoted(value)} of {what}: not supported"
                )
        return arguments

    def _exchange(self, entry: Entry, host: str, namespace: NamespaceDefinitions) -> None:
        name, kind = entry.get("name", str), entry.get("type", str)
        if name in BUILT_IN:
            return
        if name.startswith(RESERVED_PREFIX):
            self._skip(host, "exchange", name, "the name is reserved")
        elif kind not in (*MatchType, DELAYED_TYPE):
            self._skip(host, "exchange", name, f"the type {quoted(kind)} is not supported")
        else:
            what = f"exchange {quoted(name)} in {quoted(host)}"
            namespace.exchanges.append(
                ExchangeInfo(
                    name,
                    kind,
                    entry.get("durable", bool, True),
                    entry.get("auto_delete", bool, False),
                    entry.get("internal", bool, False),
                    self._arguments(entry, what, EXCHANGE_ARGUMENTS),
                )
            )

    def _queue(self, entry: Entry, host: str, namespace: NamespaceDefinitions) -> None:
        name, durable = entry.get("name", str), entry.get("durable", bool, True)
        auto_delete = entry.get("auto_delete", bool, False)
        kind = entry.get("arguments", dict, {}).get("x-queue-type", entry.fields.get("type"))
        if name.startswith(RESERVED_PREFIX) or (auto_delete and not durable):
            self._skip(host, "queue", name, "it is temporary, and its client declares it again")
            return
        if kind == "stream":
            self._skip(host, "queue", name, "streams are not supported; use a topic")
            return
        what = f"queue {quoted(name)} in {quoted(host)}"
        arguments = self._arguments(entry, what, QUEUE_ARGUMENTS)
        if kind == "undefined":  # some releases of RabbitMQ export this for a classic queue
            arguments["x-queue-type"] = CLASSIC
        is_quorum_by_default = namespace.defaults.queue_type == QUORUM and not self._found.is_own
        if kind == QUORUM or (is_quorum_by_default and durable and not auto_delete):
            arguments.setdefault("x-queue-type", CLASSIC if kind == CLASSIC else QUORUM)
        namespace.queues.append(QueueInfo(name, durable, auto_delete, arguments))

    def _binding(self, entry: Entry, host: str, namespace: NamespaceDefinitions) -> None:
        source, destination = entry.get("source", str), entry.get("destination", str)
        if (kind := entry.get("destination_type", str)) not in ("queue", "exchange"):
            raise InvalidArgument(
                f"{entry.where}: destination_type must be queue or exchange, not {quoted(kind)}"
            )
        key, arguments = entry.get("routing_key", str, ""), entry.get("arguments", dict, {})
        is_reserved = source.startswith(RESERVED_PREFIX) and source not in BUILT_IN
        if is_reserved or self._skipped & {(host, "exchange", source), (host, kind, destination)}:
            self._leave_out(
                f"binding {quoted(key)} from {quoted(source)} to {quoted(destination)} in"
                f" {quoted(host)}: one of its ends is left out"
            )
        elif (source, kind, key) != ("", "queue", destination):  # every queue has that one
            namespace.bindings.append(
                BindingInfo(source, destination, key, arguments, kind == "exchange")
            )

    # --- users and permissions

    def _topic_permission(self, entry: Entry, host: str, _: NamespaceDefinitions) -> None:
        if {entry.get("write", str, ""), entry.get("read", str, "")} != {".*"}:
            self._restricted.add((entry.get("user", str), host))

    def _permission(self, entry: Entry, host: str, namespace: NamespaceDefinitions) -> None:
        permission = PatternPermission(entry.get("user", str), *(entry.get(x, str) for x in KINDS))
        why = ""
        try:
            check_permission(permission)
        except InvalidArgument as error:
            why = str(error)
        if (permission.role, host) in self._restricted:
            why = (
                "without its topic permissions, which are not supported, it would allow more; set"
                " it with `magnetar admin permissions set-patterns`"
            )
        if self._is_one_host:
            why = "this import is for the content of one virtual host"
        if why:
            self._leave_out(f"permission of {quoted(permission.role)} in {quoted(host)}: {why}")
        else:
            namespace.permissions.append(permission)

    def _users(self, default_tenant: str) -> None:
        """Put each user into the tenants in which it has permissions."""
        tenants = {one.partition("/")[0] for one in self._found.namespaces} or {default_tenant}
        homes: dict[str, set[str]] = {}
        for entry in self._file.entries("permissions"):
            host = entry.get("vhost", str, "/")
            found = homes.setdefault(entry.get("user", str), set())
            if self._hosts.get(host) is not None:
                found.add(namespace_of(self._chosen.get(host, host)).partition("/")[0])
        readers = []
        for entry in self._file.entries("users"):
            user, tags = user_of(entry), entry.words("tags")
            if self._found.is_own:  # its permissions already say what the other tags allow
                tags = [ADMINISTRATOR] * user.is_administrator
            own = homes.get(user.name, tenants if len(tenants) == 1 else set())
            if sees_all := bool({ADMINISTRATOR, MONITORING}.intersection(tags)):
                own = tenants
            if why := self._problem(user, own):
                self._leave_out(f"user {quoted(user.name)}: {why}")
                continue
            self._describe_losses(entry, user, tags)
            self._found.users += (replace(user, tenant=one) for one in sorted(own))
            if sees_all and not user.is_administrator:
                readers.append(user.name)
            if len(self._found.users) + len(readers) * len(self._found.namespaces) > MAX_ITEMS:
                raise InvalidArgument(
                    f"the file needs more than {MAX_ITEMS:,} users and permissions; import fewer"
                    " virtual hosts at a time"
                )
        for namespace in self._found.namespaces.values():
            roles = {one.role for one in namespace.permissions}
            namespace.permissions += (PatternPermission(x) for x in readers if x not in roles)

    def _problem(self, user: User, tenants: set[str]) -> str:
        """Return why a user is left out, or "". A public password loses its permissions too."""
        if self._is_one_host:
            return "this import is for the content of one virtual host"
        try:
            check_tags(user.tags)
            if user.password or user.password_hash:
                check_user(user.name, user.password, user.groups, user.password_hash)
            else:
                check_permission(PatternPermission(user.name))
        except InvalidArgument as error:
            return str(error)
        if user.has_public_password:
            for one in self._found.namespaces.values():
                one.permissions = [x for x in one.permissions if x.role != GUEST]
            return "its password is public, so it is left out with its permissions"
        return "" if tenants else "it has no permission in an imported virtual host"

    def _describe_losses(self, entry: Entry, user: User, tags: list[str]) -> None:
        what = f"user {quoted(user.name)}"
        if not user.password and not user.password_hash:
            self._leave_out(
                f"{what}: it has no password; its permissions apply to a certificate or token with"
                " that name"
            )
        for tag in tags:
            lost = _LOST_WITH_TAGS.get(tag, "not supported")
            if lost and not (user.is_administrator and tag in _LOST_WITH_TAGS):
                self._leave_out(f"tag {quoted(tag)} of {what}: {lost}")
        if entry.fields.get("limits"):
            self._leave_out(f"limits of {what}: use `magnetar admin tenants set-limits`")


def _is_of_use(item: object) -> bool:
    return not isinstance(item, dict) or (
        item.get("name") not in _OF_NO_USE and item.get("value") not in ([], {})
    )


def _described(section: str, item: object) -> str:
    """Name an item without its values, which may be passwords."""
    if not isinstance(item, dict):
        return f"an item of {quoted(section)}: not supported"
    name, host = item.get("name", item.get("user", "")), item.get("vhost")
    where = f" in {quoted(host)}" if host else ""
    return f"{quoted(section)[1:-1]}: {quoted(name)}{where}: not supported"
