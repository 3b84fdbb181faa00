"""Opens the object stores that a command's options name."""

import logging
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from magnetar.errors import InvalidArgument
from magnetar.runtime.file_sync import make_folder
from magnetar.runtime.small_files import is_present, text_of
from serverlib.runtime.folder_store import FolderStore
from serverlib.runtime.object_store import ObjectStore
from serverlib.runtime.s3_keys import key_source
from serverlib.runtime.s3_store import Bucket, S3Store

AWS_ROLE: Final = "aws-role"
"""Given instead of a credentials file. Without it, no role's keys go to an endpoint."""

_DETAILS: Final = ("endpoint", "region", "credentials", "trust_certs")
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_SCHEME: Final = re.compile(r"([A-Za-z][A-Za-z0-9+]*):(.*)", re.S)
_BUCKET: Final = re.compile(r"//([A-Za-z0-9][\w.-]*)((?:/(?!\.\.?(?:/|$))[\w.=!()+-]+)*)/?", re.A)
_ENDPOINT: Final = re.compile(r"https?://([\w.-]+|\[[\da-fA-F:]+\])(:\d+)?(/[\w./-]*)?", re.A)
_REGION: Final = re.compile(r"[\w.-]*", re.A)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ObjectStores:
    """The stores for offloaded ledgers and for backups. The second defaults to the first."""

    objects: ObjectStore | None = None
    backups: ObjectStore | None = None

    @classmethod
    def of(cls, options: Mapping[str, Any], *, create_folders: bool = False) -> ObjectStores:
        """Open the stores of `server.commands.store_options`, without a request to them.

        A bucket for backups without an endpoint of its own gets its missing options from the
        object store. Raises InvalidArgument.
        """
        details = _details(options, "object_store")
        location, own = options.get("backup_store", ""), _details(options, "backup_store")
        if details and _is_bucket(location) and not options.get("object_store"):
            name = next(iter(details)).replace("_", "-")
            raise InvalidArgument(
                f"--object-store-{name} needs --object-store; for the bucket with the backups, use"
                f" --backup-store-{name}"
            )
        objects = _open("--object-store", options.get("object_store", ""), details, create_folders)
        if _is_bucket(location) and "endpoint" not in own:
            own = details | own
        return cls(objects, _open("--backup-store", location, own, create_folders) or objects)


def _details(options: Mapping[str, Any], store: str) -> dict[str, str]:
    return {name: value for name in _DETAILS if (value := options.get(f"{store}_{name}"))}


def _is_bucket(location: str) -> bool:
    return location.lower().startswith("s3:")


def _open(flag: str, location: str, details: Mapping[str, str], create: bool) -> ObjectStore | None:
    if _is_bucket(location):
        return S3Store(_bucket(flag, location, details))
    folder = _folder(flag, location) if location else None
    for name in details:
        raise InvalidArgument(f"{flag}-{name.replace('_', '-')} needs {flag} s3://BUCKET/PREFIX")
    if folder is None:
        return None
    if create:
        _create(folder)
    return FolderStore(folder)


def _folder(flag: str, location: str) -> Path:
    if not _SCHEME.fullmatch(location):
        return Path(os.path.expanduser(location)).absolute()
    found = re.fullmatch(r"file:(?://(?:localhost)?)?(/(?!/).*)", location, re.I)
    if not found:
        raise InvalidArgument(
            f"invalid {flag} {location!r}; use a folder, file:///FOLDER or s3://BUCKET/PREFIX, and"
            f" name an S3-compatible server with {flag}-endpoint"
        )
    return Path(unquote(found[1]))


def _create(folder: Path) -> None:
    """Create a folder durably. A failure is a store that is down, so the server still starts."""
    try:
        is_new = not is_present(folder)
        make_folder(folder)
        if is_new:  # after the first start, this shows a typo or a missing mount
            _log.info("created %s as a new, empty store", folder)
    except OSError as error:
        _log.warning("cannot create %s, so nothing can be stored there: %s", folder, error.strerror)


def _bucket(flag: str, location: str, details: Mapping[str, str]) -> Bucket:
    if not (found := _BUCKET.fullmatch(location.partition(":")[2])):
        raise InvalidArgument(
            f"invalid {flag} {location!r}; write s3://BUCKET or s3://BUCKET/PREFIX with letters,"
            f" digits and `._-/`, and name an S3-compatible server with {flag}-endpoint"
        )
    if not _REGION.fullmatch(region := details.get("region", "")):
        raise InvalidArgument(f"invalid {flag}-region {region!r}; write a name such as eu-west-1")
    endpoint = _endpoint(flag, details)
    credentials = details.get("credentials", "")
    keys = None if credentials == AWS_ROLE else key_source(credentials, os.environ)
    if endpoint and keys is None and not credentials:
        raise InvalidArgument(
            f"{endpoint} needs access keys; give {flag}-credentials FILE, or set AWS_ACCESS_KEY_ID"
            f" and AWS_SECRET_ACCESS_KEY; for an endpoint of AWS, {flag}-credentials {AWS_ROLE}"
            " uses the role of the pod or machine"
        )
    certificates = ""
    if file := details.get("trust_certs") or os.environ.get("AWS_CA_BUNDLE"):
        certificates = text_of(Path(file))
        if "-----BEGIN CERTIFICATE-----" not in certificates:
            raise InvalidArgument(f"{file} has no certificate; {flag}-trust-certs needs a PEM file")
    return Bucket(found[1], found[2].strip("/"), endpoint, region, keys, certificates)


def _endpoint(flag: str, details: Mapping[str, str]) -> str:
    sources = [(f"{flag}-endpoint", details.get("endpoint"))]
    sources += [(name, os.environ.get(name)) for name in _ENDPOINT_VARIABLES]
    for where, endpoint in sources:
        if not endpoint:
            continue
        try:
            if _ENDPOINT.fullmatch(endpoint) and urlsplit(endpoint).port != 0:
                return endpoint.rstrip("/")
        except ValueError:
            pass
        # The value is left out, because it may have a login.
        raise InvalidArgument(f"invalid {where}; write https://HOST[:PORT] or http://HOST[:PORT]")
    return ""
