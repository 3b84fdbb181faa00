"""The result of authorizing one operation."""

from enum import Enum

from broker.access.acl_rules import Required
from magnetar.admin.acl_values import PatternPermission
from magnetar.errors import Unauthorized
from metadata.tenants import Grant


class AllowedBy(Enum):
    """What allows an operation without a permission in its namespace."""

    ANY_ROLE = "every user may do this"
    SUPERUSER = "it is a superuser, by the brokers' option --superuser"
    REPLICATION = "the brokers' option --replication-role allows it"
    PROVIDER = "the authorization provider allows it"
    ADMINISTRATOR = "it administers the tenant"


Decision = Unauthorized | AllowedBy | Grant | PatternPermission | list[Required]
"""The error that refuses an operation, or else what allows it. The list has what ACLs allow."""
