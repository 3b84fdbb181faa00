"""Download the jars that jars.txt lists, for local clusters, the image and tests.

python3 download.py FOLDER [TIMEOUT_S]    MAVEN_REPOSITORY names a mirror of Maven Central
"""

import hashlib
import os
import sys
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

CENTRAL = "https://repo.maven.apache.org/maven2"
LISTING = Path(__file__).with_name("jars.txt")
TIMEOUT_S = 30


def fetch(url: str, digest: str, timeout_s: float) -> bytes:
    try:
        with urlopen(url, timeout=timeout_s) as response:
            content: bytes = response.read()
    except (OSError, ValueError, HTTPException) as error:
        sys.exit(f"cannot download {url}: {error}; set MAVEN_REPOSITORY to use a mirror")
    if (found := hashlib.sha256(content).hexdigest()) != digest:
        sys.exit(f"{url} has the SHA-256 {found}, not {digest}; try another MAVEN_REPOSITORY")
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
