"""Download the jars that jars.txt lists, for the image and for tests.

python3 download.py FOLDER          MAVEN_REPOSITORY names a mirror of Maven Central
"""

import hashlib
import os
import sys
from http.client import HTTPException
from pathlib import Path
from urllib.request import urlopen

CENTRAL = "https://repo.maven.apache.org/maven2"
TIMEOUT_S = 30


def fetch(url: str, digest: str) -> bytes:
    try:
        with urlopen(url, timeout=TIMEOUT_S) as response:
            content: bytes = response.read()
    except (OSError, HTTPException) as error:
        sys.exit(f"cannot download {url}: {error}; set MAVEN_REPOSITORY to use a mirror")
    if (found := hashlib.sha256(content).hexdigest()) != digest:
        sys.exit(f"{url} has the SHA-256 {found}, not {digest}; try another MAVEN_REPOSITORY")
    return content


def download(folder: Path, listing: Path, repository: str) -> None:
    """Make the listed jars the only ones in the folder. A failed download changes nothing."""
    lines = [line.split() for line in listing.read_text().splitlines() if line[:1] not in "#"]
    wanted = {folder / Path(path).name: (path, digest) for digest, path in lines}
    fetched = {
        jar: fetch(f"{repository.rstrip('/')}/{path}", digest)
        for jar, (path, digest) in wanted.items()
        if not jar.exists() or hashlib.sha256(jar.read_bytes()).hexdigest() != digest
    }
    folder.mkdir(parents=True, exist_ok=True)
    for jar in set(folder.glob("*.jar")).difference(wanted):
        jar.unlink()
    for jar, content in fetched.items():
        jar.write_bytes(content)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    download(
        Path(sys.argv[1]),
        Path(__file__).with_name("jars.txt"),
        os.environ.get("MAVEN_REPOSITORY") or CENTRAL,
    )
