"""Describes the permissions that miss the user or the queue that they name, or reach two users."""

from broker.service.doctor.findings import WARNING, FindingCode, magnetar
from magnetar.abridge import quoted
from magnetar.admin.acl_values import Acl, PatternPermission
from magnetar.admin.inspection_values import Finding, Subject
from metadata.tenants import Grant
from tenants.spellings import holder_of, with_holder


def inactive[Entry: (str, Grant, Acl, PatternPermission)](
    place: str, entry: Entry, meant: str, role: str, *, severity: str = WARNING
) -> Finding:
    """Return the finding for a permission of a tenant or namespace, which `role` should get."""
    return Finding(
        severity,
        FindingCode.PERMISSION_INACTIVE,
        f"a permission of {quoted(holder_of(entry))} in {place} does not apply to {meant}",
        "it is stored only under another spelling of that name",
        "give it again if it is wanted, or else remove it",
        _command(place, with_holder(entry, role)),
        subject=Subject("tenant", "", place.partition("/")[0]),
    )


def shared[Entry: (str, Grant, Acl, PatternPermission)](place: str, entry: Entry) -> Finding:
    """Return the finding for a right that the cluster's user and a tenant's have by one name."""
    tenant, name = place.partition("/")[0], holder_of(entry)
    return Finding(
        WARNING,
        FindingCode.PERMISSION_SHARED,
        f"the users {quoted(name)} and {quoted(f'{tenant}/{name}')} share {_in_words(entry)} in"
        f" {place}",
        "an earlier release created both, so a permission for the plain name applies to both",
        "delete the user that should not have it, create that user again, and give it its own"
        " permissions",
        magnetar("admin access permissions-of", f"{tenant}/{name}", tenant=tenant),
        subject=Subject("tenant", "", tenant),
    )


def _in_words[Entry: (str, Grant, Acl, PatternPermission)](entry: Entry) -> str:
    if isinstance(entry, str):
        return "the role of administrator"
    if isinstance(entry, Grant):
        topic = f" on {quoted(entry.topic.rpartition('/')[2])}" * bool(entry.topic)
        return f"the grant to {' and '.join(entry.actions)}{topic}"
    if isinstance(entry, Acl):
        kind = entry.resource_type.replace("_", " ")
        return f"the ACL that allows {entry.operation} on the {kind} {quoted(entry.name)}"
    return "a pattern permission"


def _command[Entry: (str, Grant, Acl, PatternPermission)](place: str, entry: Entry) -> str:
    if isinstance(entry, str):
        return magnetar("admin permissions grant", entry, "admin", tenant=place)
    if isinstance(entry, Grant):
        options = {"topic": entry.topic} if entry.topic else {"namespace": place}
        if entry.subscription_prefix:
            options["subscription_prefix"] = entry.subscription_prefix
        return magnetar("admin permissions grant", entry.role, ",".join(entry.actions), **options)
    if isinstance(entry, Acl):
        command = "admin acls create" + (" --prefixed" if entry.pattern_type == "prefixed" else "")
        fields = entry.principal, entry.operation, entry.resource_type, entry.name
        return magnetar(command, place, *fields, host=entry.host)
    patterns = entry.configure, entry.write, entry.read
    return magnetar("admin permissions set-patterns", entry.role, *patterns, namespace=place)
