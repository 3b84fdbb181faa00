"""SeaweedFS from conda-forge, as an S3 server on loopback that checks signatures."""

import json
import re
import time
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from bench.peers.servers import install_from_conda_forge
from bench.peers.servers.java import CACHE
from server.local.ports import LOOPBACK, free_port
from server.local.processes import start
from tests.s3_server import KEYS

VERSION = "4.18"
INSTALLED = CACHE / f"seaweedfs-{VERSION}"
BUCKET = "offloaded"
START_LIMIT_S = 120
_SENT = re.compile(r"^SeaweedFS_s3_bucket_traffic_sent_bytes_total\S* (\S+)", re.MULTILINE)


class SeaweedFs:
    def __init__(self, folder: Path) -> None:
        import boto3
        from botocore.config import Config

        install_from_conda_forge(f"seaweedfs={VERSION}", INSTALLED)
        folder.mkdir()
        self._folder, self._metrics_port = folder, free_port()
        self._ports = {
            f"{part}.port{kind}": free_port()
            for part in ("master", "volume", "filer", "s3")
            for kind in ("", ".grpc")
        }
        self.endpoint = f"http://{LOOPBACK}:{self._ports['s3.port']}"
        self._s3 = boto3.client(
            "s3",
            "us-east-1",
            endpoint_url=self.endpoint,
            aws_access_key_id=KEYS.key_id,
            aws_secret_access_key=KEYS.secret,
            config=Config(retries={"total_max_attempts": 1}, proxies={}),
        )

    def start(self) -> None:
        """Start the server with the data that it had, and wait until it stores objects."""
        from botocore.exceptions import BotoCoreError, ClientError

        keys = [{"accessKey": KEYS.key_id, "secretKey": KEYS.secret}]
        users = {"identities": [{"name": "test", "credentials": keys, "actions": ["Admin"]}]}
        (self._folder / "users.json").write_text(json.dumps(users))
        options = self._ports | {
            "dir": self._folder,
            "ip": LOOPBACK,
            "ip.bind": LOOPBACK,
            "metricsPort": self._metrics_port,
            "master.telemetry": "false",
            "master.electionTimeout": "1s",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 32,
            "volume.minFreeSpace": "0",
            "s3": "true",
            "s3.config": self._folder / "users.json",
            "s3.port.iceberg": 0,
        }
        command = [str(INSTALLED / "bin/weed"), "server"]
        command += [f"-{name}={value}" for name, value in options.items()]
        self._child = start("seaweedfs", command, self._folder / "log")
        deadline_s = time.monotonic() + START_LIMIT_S
        while True:
            try:
                if not self._s3.list_buckets()["Buckets"]:
                    self._s3.create_bucket(Bucket=BUCKET)
                self._s3.put_object(Bucket=BUCKET, Key="probe", Body=b"x")
                self._s3.delete_object(Bucket=BUCKET, Key="probe")
                return
            except BotoCoreError, ClientError:
                assert self._child.alive and time.monotonic() < deadline_s, self._child.log_end()
                time.sleep(0.2)

    def kill(self) -> None:
        self._child.kill()

    def close(self) -> None:
        self._s3.close()
        if hasattr(self, "_child"):
            self.kill()
        for part in ("master", "volume", "filer", "s3"):
            for name, port in self._ports.items():
                if name.startswith(part):
                    for left in Path("/tmp").glob(f"seaweedfs-{part}-*{port}.sock"):
                        left.unlink()

    def keys(self) -> list[str]:
        return [one["Key"] for one in self._s3.list_objects_v2(Bucket=BUCKET).get("Contents", ())]

    def unfinished_uploads(self) -> set[str]:
        """Return the keys of the multipart uploads that were neither completed nor aborted."""
        found = self._s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", ())
        return {one["Key"] for one in found}

    def sent_bytes(self) -> int:
        """Return how many bytes of objects the server has sent since it started."""
        url = f"http://{LOOPBACK}:{self._metrics_port}/metrics"
        with build_opener(ProxyHandler({})).open(url, timeout=60) as response:
            return int(sum(map(float, _SENT.findall(response.read().decode()))))
