"""RocketMQ clients that sign with an access key."""

import hmac
import time
from contextlib import asynccontextmanager

from magnetar.admin.values import AccessKey
from tests.broker.protocols.rocketmq.raw import connected

MINE = AccessKey("orders-app", "hidden-sécret")


def signature(secret: str, ahead_s: float = 0) -> tuple[str, str]:
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time() + ahead_s))
    return date, hmac.digest(secret.encode(), date.encode(), "sha1").hex()


@asynccontextmanager
async def signing(node, key=MINE, namespace="shop/sales", ahead_s=0, spell=str):
    date, signed = signature(key.secret_key, ahead_s)
    header = f"Credential={key.access_key}, SignedHeaders=x-mq-date-time, Signature={spell(signed)}"
    async with connected(node.rocketmq_address, namespace=namespace) as raw:
        raw.metadata[1:] = [
            ("authorization", f"MQv2-HMAC-SHA1 {header}"),
            ("x-mq-date-time", date),
            ("x-mq-namespace", namespace),
        ]
        yield raw
