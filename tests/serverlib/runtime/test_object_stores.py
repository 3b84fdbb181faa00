"""What every `ObjectStore` does, and then what is special about a bucket and about a folder."""

import asyncio
import errno
import itertools
import socket
import subprocess
import sys
import threading
from datetime import timedelta
from pathlib import Path

import pytest

from magnetar.errors import InvalidArgument
from serverlib.runtime import folder_store, s3_store
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.object_store import (
    MAX_PARTS,
    MIN_PART_BYTES,
    ObjectNotFound,
    ObjectStoreError,
    SizedParts,
    put_bytes,
    upload_part_bytes,
)
from serverlib.runtime.s3_keys import S3Keys
from serverlib.runtime.s3_store import Bucket, S3Store
from tests.memory_objects import MemoryObjects
from tests.s3_server import KEYS
from tests.support.file_faults import recorded_syncs

pytestmark = pytest.mark.extended

MIB = 1 << 20


@pytest.fixture(params=["memory", "folder", "s3"])
def store(request, tmp_path):
    if request.param == "s3":
        s3 = request.getfixturevalue("s3")
        return s3.store(s3.new_bucket())
    return FolderStore(tmp_path) if request.param == "folder" else MemoryObjects()


def block(number: int) -> bytes:
    return bytes([number]) * MIB


async def blocks(count: int, then=None):
    for number in range(count):
        yield block(number)
    if then is not None:
        await then()


async def listed(store, folder: str) -> dict[str, int]:
    return {found.key: found.size_bytes async for found in store.list(folder)}


async def threads_end() -> None:
    for thread in threading.enumerate():
        if thread.name == "folder-store":
            await asyncio.to_thread(thread.join, 60)


async def test_a_get_returns_the_part_of_its_range_that_exists(store):
    await put_bytes(store, "a/b", b"0123456789")

    for offset, length in [(0, 10), (3, 4), (8, 1 << 40), (10, 1), (99, 5), (3, 0)]:
        found = await store.get("a/b", offset, length)
        assert type(found) is bytes and found == b"0123456789"[offset : offset + length]


async def test_an_object_can_be_empty(store):
    await store.put("a/empty", blocks(0))

    assert await store.get("a/empty", 0, 5) == b""
    assert await listed(store, "a") == {"a/empty": 0}


async def test_a_missing_object_is_not_found_and_can_be_deleted(store):
    await put_bytes(store, "a/kept", b"x")
    await put_bytes(store, "a/gone", b"x")
    await store.delete("a/gone")

    for key in ("a/gone", "b/c", "a", "a/kept/below"):
        await store.delete(key)
        for length in (0, 1):
            with pytest.raises(ObjectNotFound):
                await store.get(key, 0, length)
    assert await listed(store, "a") == {"a/kept": 1}


async def test_a_listing_has_the_objects_below_a_folder(store, monkeypatch):
    monkeypatch.setattr(s3_store, "LIST_PAGE", 1)
    for key in ("a/1/x", "a/1/deep/y-2_.z", "a/10/x", "b"):
        await put_bytes(store, key, key.encode())

    assert await listed(store, "a/1") == {"a/1/x": 5, "a/1/deep/y-2_.z": 15}
    assert await listed(store, "b") == await listed(store, "c") == {}
    assert sorted(await store.folders("a")) == ["1", "10"] and not await store.folders("c")


async def test_an_object_of_several_requests_keeps_the_order_of_its_parts(store):
    await store.put("a/large", blocks(7))

    assert await store.get("a/large", 0, 8 * MIB) == b"".join(map(block, range(7)))


@pytest.mark.parametrize("count", [1, 6])
async def test_an_error_of_the_parts_comes_out_unchanged_and_stores_nothing(store, count):
    error = FileNotFoundError("not the store's")

    async def fail():
        raise error

    with pytest.raises(FileNotFoundError) as raised:
        await store.put("a/b", blocks(count, fail))

    await threads_end()
    assert raised.value is error and await listed(store, "a") == {}


async def cancel_a_put(store) -> None:
    waiting = asyncio.Event()

    async def wait():
        waiting.set()
        await asyncio.Future()

    put = asyncio.create_task(store.put("a/b", blocks(6, wait)))
    await waiting.wait()
    with pytest.raises(ObjectNotFound):
        await store.get("a/b", 0, 1)
    put.cancel()
    with pytest.raises(asyncio.CancelledError):
        await put


async def test_a_cancelled_put_stores_nothing(store):
    await cancel_a_put(store)

    await threads_end()
    assert await listed(store, "a") == {}


@pytest.mark.parametrize("store", ["folder", "s3"], indirect=True)
async def test_a_key_cannot_leave_the_root(store):
    for key in ("../a", "/a", "a//b", "a/./b", "", "a\0"):
        for request in (put_bytes(store, key, b""), store.delete(key), store.get(key, 0, 1)):
            with pytest.raises(InvalidArgument):
                await request
        with pytest.raises(InvalidArgument):
            await listed(store, key)


async def all_requests_fail(store, reason: str) -> None:
    requests = put_bytes(store, "a/b", b"x"), store.put("a/c", blocks(6)), store.get("a/b", 0, 1)
    requests += store.delete("a/b"), listed(store, "a")
    for error in await asyncio.gather(*requests, return_exceptions=True):
        assert type(error) is ObjectStoreError
        assert reason in str(error) and store.location in str(error) and "\n" not in str(error)


async def test_a_missing_bucket_fails_every_request(s3):
    await all_requests_fail(s3.store("missing"), "NoSuchBucket")


async def test_a_server_that_is_down_fails_every_request(no_aws_variables, monkeypatch):
    monkeypatch.setattr(s3_store, "RETRIES", 0)
    monkeypatch.setattr(s3_store, "SLOW_RETRIES", 0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{closed.getsockname()[1]}"
        store = S3Store(Bucket("b", endpoint=endpoint, keys=lambda: KEYS))

        await all_requests_fail(store, f"{endpoint}: error sending request: Connection refused")


async def test_an_error_leaves_out_a_token_that_the_response_repeats(s3):
    keys = S3Keys("id", "secret", "the-token")
    store = S3Store(Bucket(s3.new_bucket(), endpoint=s3.endpoint, keys=lambda: keys))
    s3.on_request = lambda request: (
        "400 Bad Request",
        "<Error><Code>ExpiredToken</Code><Message>It has expired.</Message>"
        f"<Token-0>{request['HTTP_X_AMZ_SECURITY_TOKEN']}</Token-0></Error>",
    )

    with pytest.raises(ObjectStoreError, match=r"ExpiredToken: It has expired\.$") as raised:
        await store.get("a", 0, 1)

    assert "the-token" not in str(raised.value) and raised.value.__suppress_context__


async def test_a_request_is_repeated_after_a_servers_error(s3):
    store = s3.store(s3.new_bucket())
    s3.on_request = lambda _: ("503 Slow Down", "") if len(s3.requests) == 1 else None

    await put_bytes(store, "a", b"x")

    assert await store.get("a", 0, 1) == b"x"


@pytest.mark.parametrize("status", ["503 Service Unavailable", "429 Too Many Requests"])
async def test_each_kind_of_request_outlasts_throttling(s3, monkeypatch, status):
    monkeypatch.setattr(s3_store, "RETRIES", 0)
    monkeypatch.setattr(s3_store, "SLOW_DELAY", timedelta(milliseconds=1))
    monkeypatch.setattr(s3_store, "PARTS_IN_FLIGHT", 1)
    monkeypatch.setattr(s3_store, "LIST_PAGE", 1)
    store = s3.store(s3.new_bucket())
    responses = itertools.cycle([*2 * [refusal("SlowDown", status)], None])
    s3.on_request = lambda _: next(responses)

    await put_bytes(store, "a/small", b"x")
    await store.put("a/large", blocks(6))
    assert await store.get("a/small", 0, 1) == b"x"
    await store.delete("a/small")
    assert await listed(store, "a") == {"a/large": 6 * MIB}


async def test_checksums_are_sent_only_while_the_bucket_asks_for_them(s3):
    def has_checksum(request):
        return "HTTP_X_AMZ_CHECKSUM_SHA256" in request

    def object_lock(request):
        if request["REQUEST_METHOD"] == "PUT" and not has_checksum(request):
            return "400 Bad Request", "<Error><Code>InvalidRequest</Code></Error>"
        return None

    bucket = s3.new_bucket()
    store = s3.store(bucket)
    await put_bytes(store, "a/plain", b"x")
    assert not any(map(has_checksum, s3.requests))

    s3.on_request = object_lock
    await put_bytes(s3.store(bucket), "a/small", b"x")
    await store.put("a/large", blocks(6))

    s3.on_request = lambda request: ("400 Bad Request", "") if has_checksum(request) else None
    await put_bytes(store, "a/plain", b"xy")
    assert await listed(store, "a") == {"a/plain": 2, "a/small": 1, "a/large": 6 * MIB}


def refusal(code: str, status: str = "400 Bad Request") -> tuple[str, str]:
    return status, f"<Error><Code>{code}</Code></Error>"


async def test_an_upload_takes_the_keys_that_replace_its_first_ones(s3):
    keys = [KEYS]
    store = S3Store(Bucket(s3.new_bucket(), endpoint=s3.endpoint, keys=lambda: keys[-1]))

    async def parts():
        for number in range(27):  # too many to begin again
            if number == 26:
                keys.append(S3Keys("second", "secret"))
            yield block(number)

    await store.put("a", parts())

    assert "Credential=second/" in s3.requests[-1]["HTTP_AUTHORIZATION"]


@pytest.mark.parametrize("count", [1, 7])
@pytest.mark.parametrize("code", ["RequestTimeout", "ExpiredToken"])
async def test_a_put_is_repeated_once(s3, code, count):
    store, refusals = s3.store(bucket := s3.new_bucket()), [refusal(code)]
    s3.on_request = lambda one: (
        refusals.pop() if refusals and one["REQUEST_METHOD"] == "PUT" else None
    )

    await store.put("a", blocks(count))

    assert await store.get("a", 0, 8 * MIB) == b"".join(map(block, range(count)))
    s3.on_request = lambda one: refusal(code) if one["REQUEST_METHOD"] == "PUT" else None
    with pytest.raises(ObjectStoreError, match=code):
        await store.put("b", blocks(count))
    assert s3.unfinished_uploads(bucket) == 0


async def test_an_upload_that_cannot_begin_again_stores_nothing(s3):
    store = s3.store(s3.new_bucket())
    s3.on_request = lambda one: (
        refusal("RequestTimeout")
        if "partNumber=5" in one["QUERY_STRING"] or one["PATH_INFO"].endswith("source")
        else None
    )

    for parts in (blocks(21), blocks(6, lambda: store.get("source", 0, 1))):
        with pytest.raises(ObjectStoreError, match="RequestTimeout"):
            await store.put("a/b", parts)

    assert await listed(store, "a") == {}


async def test_a_web_page_is_no_listing(s3):
    store = s3.store(s3.new_bucket())
    s3.on_request = lambda _: ("200 OK", "<!doctype html><html><body></body></html>")

    for listing in (listed(store, "a"), store.folders("a")):
        with pytest.raises(ObjectStoreError, match="cannot list a"):
            await listing


async def test_a_folder_can_be_empty_where_absent_keys_are_forbidden(s3):
    store, forbidden = s3.store(s3.new_bucket()), refusal("AccessDenied", "403 Forbidden")
    s3.on_request = lambda one: None if one["QUERY_STRING"] else forbidden

    assert await listed(store, "a") == {}


async def test_a_key_that_cannot_be_listed_is_named_with_a_remedy(s3):
    store = s3.store(bucket := s3.new_bucket())
    s3.put_foreign(bucket, "some/prefix/a//b")

    with pytest.raises(ObjectStoreError, match=r"a//b.*rename or delete"):
        await listed(store, "a")


async def test_a_cancelled_put_aborts_its_multipart_upload(s3, monkeypatch):
    monkeypatch.setattr(s3_store, "ABORT_TIMEOUT_S", 60)
    bucket = s3.new_bucket()

    await cancel_a_put(s3.store(bucket))

    assert "uploads" in s3.requests[0]["QUERY_STRING"] and s3.unfinished_uploads(bucket) == 0


async def test_a_put_reads_only_two_requests_ahead_of_the_bucket(s3):
    bucket, read, responding = s3.new_bucket(), 0, threading.Event()
    arrived, loop = asyncio.Semaphore(0), asyncio.get_running_loop()

    async def endless():
        nonlocal read
        for read in itertools.islice(itertools.count(1), 100):
            yield block(read)

    def hold_parts(request):
        if "partNumber" not in request["QUERY_STRING"]:
            return None
        loop.call_soon_threadsafe(arrived.release)
        responding.wait(60)
        return "403 Forbidden", "<Error><Code>QuotaExceeded</Code></Error>"

    s3.on_request = hold_parts
    put = asyncio.create_task(s3.store(bucket).put("a", endless()))
    await arrived.acquire()
    await arrived.acquire()
    responding.set()

    with pytest.raises(ObjectStoreError, match="QuotaExceeded"):
        await put
    assert read <= 12 and s3.unfinished_uploads(bucket) == 0


async def test_the_parts_of_a_very_large_object_are_larger(s3):
    store = s3.store(s3.new_bucket())

    await store.put("a", SizedParts(blocks(7), 6 * MIB * MAX_PARTS))

    parts = [one for one in s3.requests if "partNumber" in one["QUERY_STRING"]]
    assert sorted(int(one["CONTENT_LENGTH"]) for one in parts) == [MIB, 6 * MIB]
    assert upload_part_bytes(0) == MIN_PART_BYTES
    assert upload_part_bytes(1 << 40) * MAX_PARTS >= 1 << 40


def test_without_obstore_the_error_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore.store", None)

    with pytest.raises(InvalidArgument, match=r"pip install 'magnetar\[s3\]'"):
        S3Store(Bucket("b", endpoint="http://127.0.0.1:1", keys=lambda: KEYS))


async def test_a_missing_root_fails_every_request_and_is_not_created(tmp_path):
    await all_requests_fail(FolderStore(tmp_path / "unmounted"), "create or mount it")

    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("owner", "name", "code"),
    [(folder_store, "sync_data", errno.ENOSPC), (Path, "open", errno.EROFS)],
)
async def test_a_full_or_read_only_disk_fails_a_put_and_keeps_no_file(
    tmp_path, monkeypatch, owner, name, code
):
    def fail(*_arguments):
        raise OSError(code, errno.errorcode[code])

    with monkeypatch.context() as patch:
        patch.setattr(owner, name, fail)
        with pytest.raises(ObjectStoreError, match=errno.errorcode[code]):
            await put_bytes(FolderStore(tmp_path), "a/b/c", b"x")

    await threads_end()
    assert not any(tmp_path.iterdir())


async def test_the_root_can_be_a_link_but_a_listing_enters_none(tmp_path):
    root, outside = tmp_path / "root", tmp_path / "outside"
    root.mkdir()
    outside.mkdir()
    (outside / "file").write_bytes(b"other")
    (tmp_path / "link").symlink_to(root)
    store = FolderStore(tmp_path / "link")
    await put_bytes(store, "a/b", b"x")
    links = {"out": outside, "up": "..", "loop": "loop", "dangling": "none"}
    for name, target in (links | {"c.unfinished": outside / "file"}).items():
        (root / "a" / name).symlink_to(target)

    await put_bytes(store, "a/c", b"xy")

    assert await listed(store, "a") == {"a/b": 1, "a/c": 2}
    assert (outside / "file").read_bytes() == b"other"


async def test_a_delete_is_synced_in_the_folder_that_remains(tmp_path):
    store = FolderStore(tmp_path)
    for key in ("a/b", "a/c"):
        await put_bytes(store, key, b"x")

    with recorded_syncs() as synced:
        await store.delete("a/b")
        await store.delete("a/c")

    assert synced == [tmp_path / "a", tmp_path]


async def test_a_put_that_is_cancelled_while_it_creates_its_file_keeps_none(tmp_path, monkeypatch):
    opening, may_open, real = threading.Event(), threading.Event(), Path.open

    def slow_open(*arguments):
        opening.set()
        may_open.wait(60)
        return real(*arguments)

    monkeypatch.setattr(Path, "open", slow_open)
    put = asyncio.create_task(put_bytes(FolderStore(tmp_path), "a/b", b"x"))
    await asyncio.to_thread(opening.wait, 60)
    put.cancel()
    await asyncio.wait([put])
    may_open.set()

    await threads_end()
    assert not any(tmp_path.iterdir())


def test_a_process_exits_only_after_the_thread_that_delivered_a_result(s3):
    program = """if True:
        import asyncio, atexit, sys, threading, time
        from serverlib.runtime import s3_store
        from serverlib.runtime.s3_keys import S3Keys

        class Loop(asyncio.SelectorEventLoop):
            def call_soon_threadsafe(self, *arguments, **keywords):
                super().call_soon_threadsafe(*arguments, **keywords)
                exiting.wait()
                for _ in range(200):
                    time.sleep(0.001)
                print("returned")

        async def main():
            keys = S3Keys("id", "secret")
            bucket = s3_store.Bucket(sys.argv[1], endpoint=sys.argv[2], keys=lambda: keys)
            await s3_store.S3Store(bucket).delete("a")

        s3_store.EXIT_TIMEOUT_S, exiting = 60, threading.Event()
        atexit.register(exiting.set)
        Loop().run_until_complete(main())
    """
    command = [sys.executable, "-c", program, s3.new_bucket(), s3.endpoint]

    done = subprocess.run(command, capture_output=True, text=True, timeout=90)

    assert (done.returncode, done.stdout) == (0, "returned\n"), done.stderr


def test_a_process_exits_while_its_folder_hangs(tmp_path):
    program = """if True:
        import asyncio, os, pathlib
        from serverlib.runtime.folder_store import FolderStore

        async def main():
            os.mkfifo("hangs")
            reading = asyncio.create_task(FolderStore(pathlib.Path()).get("hangs", 0, 1))
            await asyncio.sleep(0)

        asyncio.run(main())
    """
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=60)


@pytest.mark.parametrize(
    ("root", "folders", "files"), [(0o777, 0o770, 0o660), (0o2750, 0o2750, 0o640)]
)
async def test_only_the_group_shares_the_files_of_a_folder(tmp_path, root, folders, files):
    tmp_path.chmod(root)
    await put_bytes(FolderStore(tmp_path), "a/b/c", b"secret")

    modes = [(tmp_path / key).stat().st_mode & 0o7777 for key in ("a", "a/b", "a/b/c")]
    assert modes == [folders, folders, files]
