"""Download the jars that jars.txt lists, for local clusters, the image and tests.

python3 download.py FOLDER [TIMEOUT_S]    MAVEN_REPOSITORY names a mirror of Maven Central
"""

import hashlib
import os
import re
import sys
from base64 import b64encode
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import unquote_to_bytes
from urllib.request import Request, urlopen

CENTRAL = "https://repo.maven.apache.org/maven2"
LISTING = Path(__file__).with_name("jars.txt")
TIMEOUT_S = 30


def _without_login(url: str) -> tuple[str, str]:
    """Return the URL without its user and password, and the `Authorization` header for them."""
    found = re.fullmatch(r"(?s)(\w+://)?(.*)@(.*)", url)
    if found is None or url.startswith("file:"):
        return url, ""
    scheme, login, rest = found.groups("")
    if "/" in login:
        if ":" in login or "@" in login:  # a login with a slash looks like a host and a path
            sys.exit("the mirror's URL is ambiguous; write / in a login as %2F, and @ as %40")
        return url, ""
    user, _, password = login.partition(":")
    return scheme + rest, "Basic " + b64encode(unquote_to_bytes(f"{user}:{password}")).decode()


def fetch(address: str, digest: str, timeout_s: float, variable: str = "MAVEN_REPOSITORY") -> bytes:
    """Return a file's content, or exit. `variable` is the one that names a mirror."""
    url, authorization = _without_login(address)
    try:
        request = Request(url)
        if authorization:  # a redirect may lead to another host
            request.add_unredirected_header("Authorization", authorization)
        with urlopen(request, timeout=timeout_s) as response:
            content: bytes = response.read()
    except (OSError, ValueError, HTTPException) as error:
        if isinstance(error, HTTPError):
            error.close()
        sys.exit(f"cannot download {url}: {error}; set {variable} to use a mirror")
    if (found := hashlib.sha256(content).hexdigest()) != digest:
        sys.exit(f"{url} has the SHA-256 {found}, not {digest}; try another {variable}")
    return content


def _listed(folder: Path, listing: Path) -> dict[Path, tuple[str, str]]:
    lines = [line.split() for line in listing.read_text().splitlines() if line[:1] not in "#"]
    return {folder / Path(path).name: (path, digest) for digest, path in lines}


def _is_intact(jar: Path, digest: str) -> bool:
    return jar.exists() and hashlib.sha256(jar.read_bytes()).hexdigest() == digest


def is_complete(folder: Path, listing: Path) -> bool:
    """Return whether the folder has exactly the listed jars, with their checksums."""
    wanted = _listed(folder, listing)
    return set(folder.glob("*.jar")) == set(wanted) and all(
        _is_intact(jar, digest) for jar, (_, digest) in wanted.items()
    )


def download(folder: Path, listing: Path, repository: str, timeout_s: float = TIMEOUT_S) -> None:
    """Make the listed jars the only ones in the folder. A failed download changes nothing."""
    wanted = _listed(folder, listing)
    fetched = {
        jar: fetch(f"{repository.rstrip('/')}/{path}", digest, timeout_s)
        for jar, (path, digest) in wanted.items()
        if not _is_intact(jar, digest)
    }
    folder.mkdir(parents=True, exist_ok=True)
    for jar in set(folder.glob("*.jar")).difference(wanted):
        jar.unlink()
    for jar, content in fetched.items():
        jar.write_bytes(content)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    download(
        Path(sys.argv[1]),
        LISTING,
        os.environ.get("MAVEN_REPOSITORY") or CENTRAL,
        *map(float, sys.argv[2:]),
    )
