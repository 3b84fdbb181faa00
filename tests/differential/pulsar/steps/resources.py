"""Creates, lists and deletes namespaces, topics and subscriptions."""

from tests.differential.pulsar.session import CLUSTER, Session
from tests.differential.pulsar.steps.registry import action, several
from tests.differential.subject import Observation

TOPICS = ("main/t0", "main/t0", "main/t1")


async def _listed(session: Session, path: str) -> Observation:
    seen = await session.observe("GET", path)
    if "body" in seen:
        seen["body"] = sorted(name for name in seen["body"] if "__" not in name)
    return seen


@action(method=("PUT", "POST", "DELETE"), roles=several("abc", 2), cluster=(CLUSTER, CLUSTER, "no"))
async def change_tenant(session: Session, method: str, roles: list, cluster: str) -> Observation:
    path = f"tenants/{session.tenant}"
    body = {"adminRoles": sorted(set(roles)), "allowedClusters": [cluster]}
    seen = await session.observe(method, path, None if method == "DELETE" else body)
    return {"change": seen, "tenant": await session.observe("GET", path)}


@action(method=("PUT", "DELETE"), name=("other", "other", "a=b", "a$b"))
async def change_namespace(session: Session, method: str, name: str) -> Observation:
    seen = await session.observe(method, f"namespaces/{session.tenant}/{name}")
    return {"change": seen, "list": await _listed(session, f"namespaces/{session.tenant}")}


@action(3, topic=(*TOPICS, "missing/t0"), partitions=(None, None, 0, 1, 2))
async def create_topic(session: Session, topic: str, partitions: int | None) -> Observation:
    suffix = "" if partitions is None else "/partitions"
    return await session.observe("PUT", f"persistent/{session.tenant}/{topic}{suffix}", partitions)


@action(topic=TOPICS, suffix=("", "/partitions"))
async def delete_topic(session: Session, topic: str, suffix: str) -> Observation:
    return await session.observe("DELETE", f"persistent/{session.tenant}/{topic}{suffix}")


@action(topic=TOPICS, partitions=(1, 2, 3))
async def add_partitions(session: Session, topic: str, partitions: int) -> Observation:
    path = f"persistent/{session.tenant}/{topic}/partitions"
    seen = await session.observe("POST", path, partitions)
    status, found = await session.request("GET", path)
    return {"change": seen, "partitions": found["partitions"] if found else status}


@action(namespace=("main", "main", "missing"), suffix=("", "/partitioned"))
async def list_topics(session: Session, namespace: str, suffix: str) -> Observation:
    return await _listed(session, f"persistent/{session.tenant}/{namespace}{suffix}")


@action(2, topic=TOPICS, method=("PUT", "PUT", "DELETE"), name=("s0", "s1"))
async def change_subscription(session: Session, topic: str, method: str, name: str) -> Observation:
    path = f"persistent/{session.tenant}/{topic}"
    await session.request("PUT", path)  # `subscribe_to_missing_topic` has the other case
    seen = await session.observe(method, f"{path}/subscription/{name}")
    return {"change": seen, "list": await _listed(session, f"{path}/subscriptions")}


@action(0.3)
async def subscribe_to_missing_topic(session: Session) -> Observation:
    path = f"persistent/{session.namespace}/missing"
    seen = await session.observe("PUT", f"{path}/subscription/s")
    await session.request("DELETE", path)
    return seen


@action(key=("a", "b"), value=("x", "y", None))
async def change_property(session: Session, key: str, value: str | None) -> Observation:
    path = f"namespaces/{session.namespace}"
    if value:
        status, _ = await session.request("PUT", f"{path}/property/{key}/{value}")
    else:
        status, _ = await session.request("DELETE", f"{path}/property/{key}")
    return {"status": status, "properties": await session.observe("GET", f"{path}/properties")}
