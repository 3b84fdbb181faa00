"""Downloads axe-core, with which the browser tests check the accessibility of the console.

python download_axe.py FILE          NPM_CONFIG_REGISTRY names a mirror of the npm registry
"""

import io
import os
import sys
import tarfile
from pathlib import Path

from server.local.download import fetch

REGISTRY = "https://registry.npmjs.org"
PACKAGE = "axe-core/-/axe-core-4.14.1.tgz"
SHA256 = "e6b0ce02b84d892e2e33e403485e7f3d6c29e2be6df65daf44d89ba564139745"
TIMEOUT_S = 30


def download(file: Path, registry: str) -> None:
    url = f"{registry.rstrip('/')}/{PACKAGE}"
    content = fetch(url, SHA256, TIMEOUT_S, variable="NPM_CONFIG_REGISTRY")
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        script = archive.extractfile("package/axe.min.js")
        assert script is not None
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(script.read())


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    download(Path(sys.argv[1]), os.environ.get("NPM_CONFIG_REGISTRY") or REGISTRY)
