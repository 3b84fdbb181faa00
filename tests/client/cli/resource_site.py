"""Runs `magnetar export` and `magnetar apply` against a broker."""

import asyncio
import json
import os
from typing import Any
from unittest.mock import patch

from typer.testing import CliRunner, Result

from broker.node import BrokerNode
from magnetar.cli.app import app
from tests.broker.access.guarded import KEY


class Site:
    """Runs commands as one role."""

    def __init__(self, node: BrokerNode, role: str = "root") -> None:
        self.node = node
        self.environment = {"MAGNETAR_TOKEN": KEY.sign({"sub": role})}

    async def run(self, *words: str, file: str | bytes | None = None) -> Result:
        arguments = [*words, "--url", f"magnetar://{self.node.address}"]
        with patch.dict(os.environ, self.environment):
            return await asyncio.to_thread(CliRunner().invoke, app, arguments, input=file)

    async def export(self, *options: str) -> str:
        done = await self.run("export", *options)
        assert done.exit_code == 0, (done.output, done.exception)
        return done.stdout

    async def apply(self, file: str | bytes, *options: str, result: str = "applied") -> Any:
        done = await self.run("apply", "-", "--json", *options, file=file)
        assert done.stdout, (done.output, done.exception)
        report = json.loads(done.stdout)
        assert report["result"] == result, done.stdout
        assert (done.exit_code == 0) == (result in ("applied", "planned"))
        return report

    async def check_mistakes(self, file: str) -> None:
        """Check that exactly the lines with a comment are reported, with the comment's words."""
        before = await Site(self.node).export()
        found = (await self.apply(file, result="invalid"))["mistakes"]
        comments = enumerate((text.partition("# ")[2] for text in file.splitlines()), start=1)
        expected = {line: words for line, words in comments if words}
        assert [mistake["line"] for mistake in found] == [*expected], json.dumps(found)
        for mistake in found:
            assert expected[mistake["line"]] in mistake["text"]
        assert await Site(self.node).export() == before
