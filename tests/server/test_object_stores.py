"""The options that name object stores, and the files with their keys."""

import asyncio
import json
import ssl

import pytest
import trustme
from typer.testing import CliRunner

from ledger.offloaded_ledgers import OffloadedLedgers
from magnetar import Client, MessageId
from magnetar.cli.app import app
from magnetar.errors import InvalidArgument
from magnetar.runtime.network import Address
from server.object_stores import ObjectStores
from server.parts import Standalone, serve_standalone
from serverlib.runtime import s3_store
from serverlib.runtime.object_store import ObjectStoreError, put_bytes
from serverlib.runtime.s3_keys import S3Keys, key_source, read_keys
from tests.s3_server import serving
from tests.server.standalone import standalone

__all__ = ["standalone"]

pytestmark = pytest.mark.usefixtures("no_aws_variables")

LOOPBACK = "http://127.0.0.1:1"
KEYS = "aws_access_key_id = ID\naws_secret_access_key = hush/+=\n"


def keys_file(folder, key_id: str = "ID") -> str:
    (folder / key_id).write_text(KEYS.replace("ID", key_id))
    return str(folder / key_id)


def bucket_options(s3, tmp_path) -> dict[str, str]:
    return {
        "object_store": f"s3://{s3.new_bucket()}/a/b/",
        "object_store_endpoint": s3.endpoint,
        "object_store_credentials": keys_file(tmp_path),
    }


async def signer(s3, store) -> tuple[str, str]:
    """Return the key id and the region of a request."""
    await put_bytes(store, "key", b"")
    key_id, _, region, *_ = s3.requests[-1]["HTTP_AUTHORIZATION"].split("=")[1].split("/")
    return key_id, region


@pytest.mark.parametrize("form", ["{}/a b", "file://{}/a%20b", "file:{}/a b", "~/a b", "a b"])
def test_a_folder_is_a_path_or_a_url_and_is_created_on_request(form, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    options = {"object_store": form.format(tmp_path)}

    stores = ObjectStores.of(options)

    assert stores.objects.location == str(tmp_path / "a b") and stores.backups is stores.objects
    assert not any(tmp_path.iterdir())
    ObjectStores.of(options, create_folders=True)
    assert (tmp_path / "a b").is_dir()


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"object_store": "gs://bucket"}, "use a folder, file:///FOLDER or s3://"),
        ({"object_store": "file://host/folder"}, "use a folder"),
        ({"object_store": "s3:/bucket"}, "write s3://BUCKET"),
        ({"object_store": "s3://host:9000/bucket"}, "with --object-store-endpoint"),
        ({"object_store": "s3://bucket/a/../b"}, "write s3://BUCKET"),
        ({"object_store": "folder"}, "--object-store-endpoint needs --object-store s3://"),
        ({"object_store_endpoint": "127.0.0.1:1"}, "invalid --object-store-endpoint"),
        ({"object_store_endpoint": "http://127.0.0.1:99999"}, "invalid --object-store-endpoint"),
        ({"object_store_region": "eu west"}, "invalid --object-store-region"),
        ({"object_store_credentials": ""}, "needs access keys; give --object-store-credentials"),
        ({"object_store_credentials": "/missing"}, "cannot read /missing"),
        ({"object_store_trust_certs": "/dev/null"}, "has no certificate"),
        ({"backup_store_region": "eu"}, "--backup-store-region needs --backup-store s3://"),
        ({"object_store": "", "backup_store": "s3://b"}, "use --backup-store-endpoint"),
        (
            {"backup_store": "s3://b", "backup_store_endpoint": "http://127.0.0.1:2"},
            "needs access keys; give --backup-store-credentials",
        ),
    ],
)
def test_a_wrong_option_is_refused_with_its_remedy(options, error, tmp_path):
    right = {
        "object_store": "s3://bucket",
        "object_store_endpoint": LOOPBACK,
        "object_store_credentials": keys_file(tmp_path),
    }
    with pytest.raises(InvalidArgument, match=error):
        ObjectStores.of(right | options)


def test_an_endpoint_from_the_environment_also_needs_keys(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", LOOPBACK)

    with pytest.raises(InvalidArgument, match="needs access keys"):
        ObjectStores.of({"object_store": "s3://bucket"})


@pytest.mark.extended
async def test_the_variables_of_aws_are_used_unless_an_option_is_given(s3, tmp_path, monkeypatch):
    options = bucket_options(s3, tmp_path) | {"object_store_region": "eu-west-1"}
    variables = {"ACCESS_KEY_ID": "ENV", "SECRET_ACCESS_KEY": "s", "SESSION_TOKEN": "token"}
    for name, value in (variables | {"REGION": "eu-west-3", "ENDPOINT_URL": s3.endpoint}).items():
        monkeypatch.setenv(f"AWS_{name}", value)

    store = ObjectStores.of({"object_store": options["object_store"]}).objects
    assert await signer(s3, store) == ("ENV", "eu-west-3")
    assert s3.requests[-1]["HTTP_X_AMZ_SECURITY_TOKEN"] == "token"
    assert s3.requests[-1]["PATH_INFO"].endswith("/a/b/key")

    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", LOOPBACK)
    assert await signer(s3, ObjectStores.of(options).objects) == ("ID", "eu-west-1")
    assert "HTTP_X_AMZ_SECURITY_TOKEN" not in s3.requests[-1]


async def test_a_bucket_for_backups_has_its_own_keys_or_those_of_the_object_store(s3, tmp_path):
    options = bucket_options(s3, tmp_path) | {"backup_store": f"s3://{s3.new_bucket()}"}
    own = ObjectStores.of(options | {"backup_store_credentials": keys_file(tmp_path, "OWN")})

    assert own.backups.location == options["backup_store"]
    assert (await signer(s3, own.backups))[0] == "OWN"
    assert (await signer(s3, own.objects))[0] == "ID"
    assert (await signer(s3, ObjectStores.of(options).backups))[0] == "ID"


@pytest.mark.extended
async def test_a_role_works_with_an_endpoint_and_its_refused_keys_are_replaced(
    s3, tmp_path, monkeypatch
):
    issued = []

    def instance_metadata(request, start_response):
        start_response("200 OK", [])
        if not request["PATH_INFO"].endswith("/broker"):
            return [b"broker"]  # the session's token, and the role's name
        issued.append(f"ROLE{len(issued)}")
        keys = {"AccessKeyId": issued[-1], "SecretAccessKey": "s", "Token": "t"}
        return [json.dumps(keys | {"Expiration": "2100-01-01T00:00:00Z"}).encode()]

    monkeypatch.setattr(s3_store, "ROLE_PAUSE_S", 600)
    refusal = "403 Forbidden", "<Error><Code>InvalidAccessKeyId</Code></Error>"
    options = bucket_options(s3, tmp_path) | {"object_store_credentials": "aws-role"}
    with serving(instance_metadata) as endpoint:
        monkeypatch.setenv("AWS_METADATA_ENDPOINT", endpoint)
        store = ObjectStores.of(options).objects
        assert (await signer(s3, store))[0] == "ROLE0"

        s3.on_request = lambda one: refusal if "ROLE0" in one["HTTP_AUTHORIZATION"] else None
        assert (await signer(s3, store))[0] == "ROLE1"

        s3.on_request = lambda _: refusal
        for _ in range(10):
            with pytest.raises(ObjectStoreError, match="InvalidAccessKeyId"):
                await store.get("key", 0, 1)
    assert len(issued) == 3  # one client for quick retries, and one for slow ones


async def test_new_keys_in_the_file_apply_without_a_restart(s3, tmp_path):
    store = ObjectStores.of(bucket_options(s3, tmp_path)).objects

    (tmp_path / "ID").write_text("")
    with pytest.raises(ObjectStoreError, match="has no aws_access_key_id"):
        await store.get("key", 0, 1)
    (tmp_path / "ID").write_text(KEYS.replace("ID", "NEW"))

    assert (await signer(s3, store))[0] == "NEW"


@pytest.mark.extended
async def test_a_private_authority_is_trusted_only_if_it_is_named(s3, tmp_path, monkeypatch):
    monkeypatch.setattr(s3_store, "RETRIES", 0)
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with serving(s3, tls) as endpoint:
        options = bucket_options(s3, tmp_path) | {"object_store_endpoint": endpoint}
        with pytest.raises(ObjectStoreError, match="UnknownIssuer"):
            await put_bytes(ObjectStores.of(options).objects, "key", b"")

        named = options | {"object_store_trust_certs": str(tmp_path / "ca.pem")}
        await put_bytes(ObjectStores.of(named).objects, "key", b"")
        monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "ca.pem"))
        await put_bytes(ObjectStores.of(options).objects, "key", b"")


@pytest.mark.parametrize(
    "content",
    [
        KEYS.encode(),
        f"# keys\n[magnetar]\nregion = x\n{KEYS}".replace("\n", " \r\n").encode("utf-8-sig"),
        f"[other]\naws_access_key_id = no\n\n[default]\n{KEYS}".encode("utf-8-sig"),
        b"export AWS_ACCESS_KEY_ID='ID' # ours\nAWS_SECRET_ACCESS_KEY=\"hush/+=\"",
    ],
)
def test_keys_are_read_as_people_write_them(content, tmp_path):
    (tmp_path / "keys").write_bytes(content)

    keys = read_keys(tmp_path / "keys")

    assert keys == S3Keys("ID", "hush/+=") and "hush" not in repr(keys)


@pytest.mark.parametrize(
    ("content", "error"),
    [
        ("ID:hush", "line 1: invalid line"),
        ("aws_secret_access_key = hush", "has no aws_access_key_id"),
        (f"{KEYS}aws_secret_access_key = hush2", "line 3: this name is already set"),
        (KEYS.replace("hush", "hush é"), "not ASCII"),
        (f"[a]\n{KEYS}[b]\n{KEYS}", r"no profile \[default\]"),
    ],
)
def test_an_error_in_the_keys_quotes_no_secret(content, error, tmp_path):
    (tmp_path / "keys").write_text(content)

    with pytest.raises(InvalidArgument, match=error) as raised:
        read_keys(tmp_path / "keys")

    assert "hush" not in str(raised.value)


def test_a_profile_of_aws_selects_keys_and_no_variable_selects_a_role(tmp_path):
    (tmp_path / "keys").write_text(f"[default]\n{KEYS}[b]\n{KEYS.replace('ID', 'B')}")
    variables = {"AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "keys"), "AWS_PROFILE": "b"}

    assert key_source("", variables)().key_id == "B"
    assert key_source("", {}) is None
    with pytest.raises(InvalidArgument, match="has no AWS_SECRET_ACCESS_KEY"):
        key_source("", {"AWS_ACCESS_KEY_ID": "ID"})


@pytest.mark.parametrize("command", ["restore", "backup list", "backup verify"])
def test_a_store_argument_with_a_login_is_refused_without_printing_it(command):
    result = CliRunner().invoke(app, [*command.split(), "s3://id:hidden@bucket/prefix"])
    assert result.exit_code == 2 and "credentials file" in result.output
    assert "hidden" not in result.output


def test_config_show_has_the_stores_but_no_secret(tmp_path):
    file = tmp_path / "magnetar.toml"
    file.write_text(f'[broker]\nobject-store-credentials = "{keys_file(tmp_path)}"\n')

    def show(location: str):
        command = ["config", "show", "broker", "--config", str(file), "--json"]
        return CliRunner().invoke(app, command, env={"MAGNETAR_OBJECT_STORE": location})

    shown, refused = show("s3://bucket"), show("s3://ID:hush@bucket")

    values = json.loads(shown.stdout)
    assert values["object_store"] == {"value": "s3://bucket", "from": "MAGNETAR_OBJECT_STORE"}
    assert values["object_store_credentials"]["value"] == str(tmp_path / "ID")
    assert refused.exit_code == 2 and "hush" not in shown.output + refused.output


@pytest.mark.parametrize("kind", ["folder", "bucket"])
async def test_a_standalone_offloads_and_reads_a_topic(kind, request, tmp_path, monkeypatch):
    options = {"object_store": str(tmp_path / "objects")}
    if kind == "bucket":
        options = bucket_options(request.getfixturevalue("s3"), tmp_path)
    stores, any_port = ObjectStores.of(options, create_folders=True), Address("127.0.0.1", 0)
    often = {"maintenance_interval_s": 0.1}
    settings = Standalone(tmp_path / "data", any_port, any_port, settings=often, stores=stores)
    payloads = [b"message %d" % number for number in range(11)]
    policies = {
        "max_ledger_entries": 10,
        "offload_threshold_bytes": 0,
        "offload_deletion_lag_ms": 0,
    }
    real_get, read = stores.objects.get, []

    async def get(key, offset, length):
        read.append(await real_get(key, offset, length))
        return read[-1]

    async def free_bookies(steps, info):
        await real_free(steps, info)
        freed.set()

    real_free, freed = OffloadedLedgers.free_bookies, asyncio.Event()
    monkeypatch.setattr(OffloadedLedgers, "free_bookies", free_bookies)
    monkeypatch.setattr(stores.objects, "get", get)
    async with (
        serve_standalone(settings) as ready,
        Client(f"magnetar://{ready.rsplit(' ', 1)[1]}") as client,
        asyncio.timeout(60),
    ):
        await client.admin.topics.create("t")
        await client.admin.policies.set(policies, topic="t")
        async with await client.create_producer("t") as producer:
            for payload in payloads:
                await producer.send(payload)
        await freed.wait()
        await client.admin.topics.unload("t")
        read.clear()

        reader = await client.create_reader("t", MessageId.earliest)
        assert [(await reader.read_next()).data for _ in payloads] == payloads
        assert payloads[0] in b"".join(read)


@pytest.mark.extended
def test_one_option_makes_a_standalone_create_its_folder(standalone, tmp_path):
    printed = standalone.start("--object-store", str(folder := tmp_path / "new" / "objects"))

    assert folder.is_dir() and f"created {folder} as a new" in printed
    assert "would be lost" not in printed


@pytest.mark.extended
def test_a_standalone_warns_of_backups_in_its_data_folder(standalone):
    assert "would be lost" in standalone.start("--object-store", str(standalone.data / "objects"))
