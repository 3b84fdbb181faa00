"""An `ObjectStore` in a bucket of S3 or of a compatible server. It needs the extra `s3`.

obstore signs, sends and receives on its own threads, without the GIL. It sends the parts of a put
without copying them, and a get copies its bytes once.
"""

import asyncio
import atexit
import math
import re
import sys
import threading
import time
from collections import deque
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Sequence,
)
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from magnetar.errors import InvalidArgument
from serverlib.runtime.object_store import (
    MIN_PART_BYTES,
    PARTS_IN_FLIGHT,
    ObjectInfo,
    ObjectNotFound,
    ObjectStoreError,
    SizedParts,
    StoreThrottled,
    check_key,
    upload_part_bytes,
)
from serverlib.runtime.s3_keys import KeySource, S3Keys

if TYPE_CHECKING:
    from obstore import ObjectMeta
    from obstore.store import ClientConfig, RetryConfig, S3Config, S3Credential
    from obstore.store import S3Store as Client

RETRIES: Final = 3
"""How often obstore repeats a request after a lost connection or a 5xx status, within a second."""
SLOW_RETRIES: Final = 12
"""The same for a throttled request, a part of an upload, and a page of a long listing.

obstore retries all errors alike. With these for every request, a store that is down would be
reported late.
"""
SLOW_DELAY: Final = timedelta(seconds=1)
"""A slow retry waits up to twice as long, so all fit into the default of `offload.timeout_s`."""
REQUEST_TIMEOUT: Final = timedelta(days=1)
"""Callers have their own timeouts. obstore's default would fail a large part on a slow link."""
ABORT_TIMEOUT_S: Final = 2.0
"""How long an interrupted put waits for the store to discard its parts."""
EXIT_TIMEOUT_S: Final = 2.0
"""How long an exiting process waits for obstore's threads."""
KEPT_BYTES: Final = (PARTS_IN_FLIGHT + 2) * MIN_PART_BYTES
"""An upload in parts can begin again until it has read so much. After that, its caller repeats it.

obstore repeats no part after the status 400, and has no call that sends a single part.
"""
ROLE_PAUSE_S: Final = 5.0
"""The least time between two fetches of a role's keys because the store has refused them."""
LIST_PAGE: Final = 1_000
MAX_REASON_LENGTH: Final = 300

_STATUS: Final = re.compile(r"status code: (\d{3}[A-Za-z ]*)")
_CODE: Final = re.compile(r"<Code>([^<]*)</Code>")
_MESSAGE: Final = re.compile(r"<Message>([^<]*)</Message>")
_CAUSE: Final = re.compile(r'(?:message: |error: |^\s*)"([^"\n]+)",$|error: (\w+\(\s*\w+)', re.M)
_ATTEMPTS: Final = re.compile(r"Error performing \w+ (\w+://[^/\s]+).* - (?:HTTP error: )?")
"""obstore's durations are left out, so that callers can tell that an error has not changed."""
_QUERY: Final = re.compile(r"\?\S+")
_THROTTLED: Final = re.compile(r"429|503.*(Slow ?Down|request rate)")
_KEYS_REFUSED: Final = re.compile(
    r"40[013].*(ExpiredToken|InvalidToken|TokenRefreshRequired|InvalidAccessKeyId|SignatureDoesNot)"
)
_TIMED_OUT: Final = re.compile(r"400.*RequestTimeout")
_UNLISTABLE: Final = re.compile(r"empty path segment|illegal character sequence")
_WANTS_CHECKSUM: Final = re.compile(r"400.*(InvalidRequest|Content-?MD5|checksum)", re.I)


@dataclass(frozen=True, slots=True)
class Bucket:
    """A bucket, and how to reach it. Without `keys`, the machine's or pod's AWS role is used."""

    name: str
    prefix: str = ""
    endpoint: str = ""
    region: str = ""
    keys: KeySource | None = None
    trust_certs_pem: str = ""


class S3Store:
    """Keeps objects below the prefix of a bucket. Creating it sends no request.

    Raises InvalidArgument if obstore is missing or refuses the settings.
    """

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket
        self._keys = bucket.keys() if bucket.keys else None
        self._clients = {(False, False): _client(bucket, self._keys, slow=False, checksums=False)}
        self._role_refused_s = -math.inf
        self._checksums = False
        """Object Lock needs checksums, and some stores refuse them, so a refusal decides."""

    @property
    def bucket(self) -> Bucket:
        return self._bucket

    @property
    def location(self) -> str:
        return f"s3://{self._bucket.name}/{self._bucket.prefix}".rstrip("/")

    async def put(self, key: str, parts: AsyncIterable[bytes]) -> None:
        check_key(key)
        part_bytes = upload_part_bytes(parts.size_bytes if isinstance(parts, SizedParts) else 0)
        source, first, size_bytes = aiter(parts), deque[bytes](), 0
        async for part in source:
            first.append(part)
            if (size_bytes := size_bytes + len(part)) > part_bytes:
                return await self._put_large(key, source, _Feed(first), part_bytes)

        async def send(client: Client) -> None:
            await client.put_async(key, iter(first), use_multipart=False)

        with suppress(_OtherChecksums):
            return await self._send(f"write {key}", send, is_put=True)
        await self._send(f"write {key}", send, is_put=True)

    async def get(self, key: str, offset: int, length: int) -> bytes:
        check_key(key)

        async def send(client: Client) -> bytes:
            # HTTP has no empty range.
            found = await client.get_range_async(key, start=offset, length=max(length, 1))
            return found.to_bytes()[:length]

        with suppress(_PastTheEnd):
            return await self._send(f"read {key}", send)
        return b""

    async def list(self, folder: str) -> AsyncIterator[ObjectInfo]:
        check_key(folder)
        count = 0
        async for page in self._pages(folder):
            count += len(page)
            for found in page:
                if found["path"] != folder:  # the empty object with which consoles show a folder
                    yield ObjectInfo(found["path"], found["size"])
        if not 0 < count < LIST_PAGE:
            await self._confirm_end_of_listing(folder)

    async def folders(self, folder: str) -> Collection[str]:
        check_key(folder)
        found = await self._send(
            f"list {folder}", lambda client: client.list_with_delimiter_async(folder)
        )
        if not (paths := found["common_prefixes"]):
            await self._confirm_end_of_listing(folder)
        return [path.rpartition("/")[2] for path in paths]

    async def delete(self, key: str) -> None:
        check_key(key)
        with suppress(ObjectNotFound):
            await self._send(f"delete {key}", lambda client: client.delete_async(key))

    async def _confirm_end_of_listing(self, folder: str) -> None:
        """obstore takes a web page for an empty last page. Only a bucket misses an absent key."""
        key = f"{folder}/no-such-object"
        with suppress(ObjectNotFound, _Forbidden):
            await self._send(f"list {folder}", lambda client: client.get_async(key))
            raise ObjectStoreError(
                f"cannot list {folder} in {self.location}: the server also responds with content"
                " for an object that does not exist; check that the endpoint is an S3 API, and not"
                " a web console or a proxy's page"
            )

    async def _pages(self, folder: str) -> AsyncIterator[Sequence[ObjectMeta]]:
        """A listing cannot change its client, so a long one begins again with slow retries."""
        action = f"list {folder}"
        page: Sequence[ObjectMeta] | None = await self._send(
            action, lambda client: anext(client.list(folder, chunk_size=LIST_PAGE), None)
        )
        if page is None or len(page) < LIST_PAGE:
            yield page or ()
            return
        with self._request(action, slow=True) as client:
            pages = client.list(folder, chunk_size=LIST_PAGE)
        while page:
            with self._request(action, slow=True):
                page = await anext(pages, None)
            yield page or ()

    async def _send[Result](
        self, action: str, send: Callable[[Client], Awaitable[Result]], *, is_put: bool = False
    ) -> Result:
        """Send one request, and repeat it slowly if the store may accept it later."""
        checksums = self._checksums if is_put else None
        with (
            suppress(StoreThrottled, _Repeatable),
            self._request(action, checksums=checksums) as client,
        ):
            return await send(client)
        with self._request(action, slow=True, checksums=checksums) as client:
            return await send(client)

    async def _put_large(
        self, key: str, source: AsyncIterator[bytes], feed: _Feed, part_bytes: int
    ) -> None:
        try:
            return await self._put_in_parts(key, source, feed, part_bytes)
        except _Repeatable, _OtherChecksums:
            if feed.kept is None:
                raise
        feed = _Feed(feed.kept)
        await self._put_in_parts(key, source, feed, part_bytes)

    async def _put_in_parts(
        self, key: str, source: AsyncIterator[bytes], feed: _Feed, part_bytes: int
    ) -> None:
        """Read `source` in the caller's task, so that its errors and timeouts stay unchanged."""
        checksums = self._checksums
        with self._request(f"write {key}", slow=True, checksums=checksums) as client:
            upload = asyncio.ensure_future(
                client.put_async(key, feed, chunk_size=part_bytes, max_concurrency=PARTS_IN_FLIGHT)
            )
        upload.add_done_callback(lambda _upload: feed.abort())
        try:
            while await feed.wants_more() and (part := await anext(source, None)) is not None:
                feed.add(part)
            feed.end()
            await asyncio.wait([upload])
        except BaseException:
            feed.kept = None  # the error may be one of `source`, which cannot go on then
            # obstore aborts the upload if its input fails, but not if it is cancelled.
            feed.abort()
            try:
                await asyncio.wait([upload], timeout=ABORT_TIMEOUT_S)
            finally:
                if not upload.cancel() and not upload.cancelled():
                    upload.exception()
            raise
        with self._request(f"write {key}", slow=True, checksums=checksums):
            upload.result()

    @contextmanager
    def _request(
        self, action: str, *, slow: bool = False, checksums: bool | None = None
    ) -> Iterator[Client]:
        """Yield a client with the current keys, and translate its errors.

        `checksums` is None unless the request is a put.
        """
        variant = slow, bool(checksums)
        failed = f"cannot {action} in {self.location}"
        try:
            if self._bucket.keys and (keys := self._bucket.keys()) != self._keys:
                self._clients.clear()
                self._keys = keys
            if variant not in self._clients:
                self._clients[variant] = _client(
                    self._bucket, self._keys, slow=slow, checksums=bool(checksums)
                )
        except InvalidArgument as error:
            raise ObjectStoreError(f"{failed}: {error}") from None
        try:
            yield self._clients[variant]
        except Exception as error:
            reason = _reason(error)
            kind = ObjectStoreError
            if reason.startswith("416"):
                kind = _PastTheEnd
            elif isinstance(error, FileNotFoundError) and "NoSuchBucket" not in reason:
                kind = ObjectNotFound
            elif _THROTTLED.match(reason):
                kind = StoreThrottled
            elif _TIMED_OUT.match(reason):
                kind = _Repeatable
            elif _KEYS_REFUSED.match(reason):
                kind = _Repeatable
                self._forget_keys_of_role()
            elif reason.startswith("403"):
                kind = _Forbidden
            elif _UNLISTABLE.search(reason):
                reason += "; rename or delete that object, or give Magnetar a prefix of its own"
            elif checksums is not None and _may_be_about_checksums(reason, were_sent=checksums):
                kind = _OtherChecksums
                self._checksums = not checksums
            # The cause is left out, because a response can repeat the session token.
            raise kind(f"{failed}: {reason}") from None

    def _forget_keys_of_role(self) -> None:
        """Each of obstore's clients keeps a role's keys until shortly before they expire."""
        now_s = time.monotonic()
        if self._bucket.keys is None and now_s - self._role_refused_s >= ROLE_PAUSE_S:
            self._role_refused_s = now_s
            self._clients.clear()


class _Repeatable(ObjectStoreError):
    """The store has waited too long for a request's bytes, or has refused its keys."""


class _Forbidden(ObjectStoreError):
    """A permission is missing. S3 also says this of an absent key, unless all may be listed."""


class _PastTheEnd(ObjectStoreError):
    """A range begins at or after the end of the object."""


class _OtherChecksums(ObjectStoreError):
    """A put was refused, and the next one adds or omits the checksums."""


def _may_be_about_checksums(reason: str, *, were_sent: bool) -> bool:
    return reason.startswith(("400", "501")) if were_sent else bool(_WANTS_CHECKSUM.match(reason))


class _Feed:
    """Passes parts from the task of a put to obstore, which reads them in tasks of its own."""

    def __init__(self, first: deque[bytes]) -> None:
        self.kept: deque[bytes] | None = deque()
        """All parts so far, while they have at most KEPT_BYTES."""
        self._size_bytes = 0
        self._ready: deque[bytes] = deque()
        self._ended = self._aborted = False
        self._changed = asyncio.Event()
        self._empty = asyncio.Event()
        while first:  # so that the caller holds no part during a long upload
            self.add(first.popleft())

    async def wants_more(self) -> bool:
        """Wait until obstore has taken all parts, and return whether the upload still runs."""
        await self._empty.wait()
        self._empty.clear()
        return not self._aborted

    def add(self, part: bytes) -> None:
        self._size_bytes += len(part)
        if self.kept is not None and self._size_bytes <= KEPT_BYTES:
            self.kept.append(part)
        else:
            self.kept = None
        self._ready.append(part)
        self._changed.set()

    def end(self) -> None:
        self._ended = True
        self._changed.set()

    def abort(self) -> None:
        self._aborted = True
        self._changed.set()
        self._empty.set()

    def __aiter__(self) -> _Feed:
        return self

    async def __anext__(self) -> bytes:
        while not self._aborted:
            if self._ready:
                return self._ready.popleft()
            if self._ended:
                raise StopAsyncIteration
            self._changed.clear()
            self._empty.set()
            await self._changed.wait()
        raise ObjectStoreError("the upload was interrupted")


def _client(bucket: Bucket, keys: S3Keys | None, *, slow: bool, checksums: bool) -> Client:
    try:
        from obstore.exceptions import BaseError
        from obstore.store import S3Store as Client
    except ImportError:
        raise InvalidArgument(
            f"s3://{bucket.name} needs the package obstore; run `pip install 'magnetar[s3]'`"
        ) from None

    def credential() -> S3Credential:
        nonlocal keys
        assert keys is not None and bucket.keys is not None
        if slow:
            with suppress(InvalidArgument):  # the file is being rewritten
                keys = bucket.keys()
        return {
            "access_key_id": keys.key_id,
            "secret_access_key": keys.secret,
            "token": keys.session_token or None,
            # An upload or a listing can outlast its keys, so each of its requests asks again.
            "expires_at": datetime.fromtimestamp(0, UTC) if slow else None,
        }

    config: S3Config = {"disable_bulk_delete": True}  # which some stores lack
    if bucket.endpoint:  # under both names, or AWS_ENDPOINT_URL_S3 would override it
        config |= {"endpoint": bucket.endpoint, "aws_endpoint_url_s3": bucket.endpoint}
    if bucket.region:
        config["region"] = bucket.region
    if checksums:
        config["checksum_algorithm"] = "SHA256"
    retries: RetryConfig = {"max_retries": SLOW_RETRIES if slow else RETRIES}
    if slow:
        retries["backoff"] = {"init_backoff": SLOW_DELAY, "max_backoff": 2 * SLOW_DELAY}
    options: ClientConfig = {
        "allow_http": bucket.endpoint.startswith("http://"),
        "timeout": REQUEST_TIMEOUT,
    }
    if bucket.trust_certs_pem:
        options["root_certificate"] = bucket.trust_certs_pem
    try:
        return Client(
            bucket.name,
            prefix=bucket.prefix or None,
            config=config,
            client_options=options,
            retry_config=retries,
            # Unlike keys in `config`, these are not mixed with AWS_SESSION_TOKEN.
            credential_provider=credential if keys else None,
        )
    except (BaseError, ValueError) as error:
        raise InvalidArgument(f"cannot use s3://{bucket.name}: {_reason(error)}") from None


@atexit.register
def _wait_for_native_threads() -> None:
    """Wait until no native thread runs Python code or waits for the GIL.

    obstore's threads still do after they have woken the event loop with a result. If the
    interpreter shuts down meanwhile, the process aborts, and obstore has no call that stops them.
    """
    deadline_s = time.monotonic() + EXIT_TIMEOUT_S
    while time.monotonic() < deadline_s:
        # Unlike `_current_frames`, this also lists the threads that have no Python frame.
        if sys._current_exceptions().keys() <= {one.ident for one in threading.enumerate()}:
            return
        time.sleep(0.001)


def _reason(error: Exception) -> str:
    """Return one line of obstore's long message, without the parts that can have secrets."""
    text = str(error)
    parts = [found[1].strip() for one in (_STATUS, _CODE, _MESSAGE) if (found := one.search(text))]
    if not parts:
        parts = [_ATTEMPTS.sub(r"\1: ", text.partition("\n")[0]).removeprefix("Generic S3 error: ")]
        parts += ["".join("".join(one).split("\n")) for one in _CAUSE.findall(text)[-1:]]
    return _QUERY.sub("", " ".join(": ".join(parts).split()))[:MAX_REASON_LENGTH]
