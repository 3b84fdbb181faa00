"""A running, failed or complete backup shows in the console, REST, metrics and doctor."""

from dataclasses import replace

import aiohttp
import pytest

from broker.service.doctor.backup_rules import LONG_MS, TRIAL_MS, of_backups
from metadata.backups import BackupProgress, BackupsRecord, BackupState
from tests.broker.backing_up import BACKUP_LIMITS, ended
from tests.broker.protocols.http.console.world import in_process, tenant_of
from tests.broker.protocols.http.rest.world import Rest, token_of
from tests.memory_objects import MemoryObjects
from tests.support.waiting import eventually


@pytest.mark.extended
async def test_each_tool_tells_of_a_backup(tmp_path, monkeypatch):
    monkeypatch.setattr("ledger.backup.runner.PROGRESS_INTERVAL_S", 0.005)
    monkeypatch.setattr("ledger.backup.runner.READ_INTERVAL_S", 0.005)
    store = MemoryObjects()
    async with (
        in_process(tmp_path, object_store=store, backup=BACKUP_LIMITS) as world,
        world.visitor("root") as root,
        aiohttp.ClientSession(headers={"Authorization": f"Bearer {token_of('root')}"}) as http,
    ):
        (first, second), admin = world.nodes, world.client.admin
        rest, topic = Rest(second, http), await world.topic(partitions=2)
        await world.publish(topic, "a")

        async def metrics(at):
            runner = at.broker.parts.backups
            record = await runner.records.read()
            await eventually(lambda: runner.last_record.latest.state is record.latest.state)
            lines = (await Rest(at, http)("GET", "/metrics"))[1].splitlines()
            pairs = (one.split() for one in lines if one.startswith("magnetar_broker_backup_"))
            return {name.split("_")[3]: float(value) for name, value in pairs}

        async def findings():
            return [one for one in await admin.diagnose() if one.code.startswith("backup")]

        page = await root.get("servers")
        assert "has completed no backup" in page.text and not await findings()
        store.responding.clear()
        page = await root.submit(page, "start-backup")
        running = (await rest("GET", "backups/status"))[1]["latest"]["backupId"]
        assert "Deletions wait for it" in page.text
        assert await metrics(second) == {"moment": 0, "running": 1, "failed": 0}
        assert (await admin.topics.why_space(topic)).running_backup == running
        assert running in (await root.get("storage", topic=topic)).text
        assert (await rest("POST", "backups"))[0] == 409
        assert (await rest("POST", "backups/cancel?backupId=other"))[0] == 404
        await root.submit(page, "cancel-backup")
        assert (await ended(first)).state == "cancelled" and not await findings()
        assert not (await admin.topics.why_space(topic)).running_backup

        store.responding.set()
        assert (await rest("POST", "backups", {"full": True, "keep": 1}))[0] == 200
        done = await ended(second)
        (listed,) = (await rest("GET", "backups"))[1]["backups"]
        assert (listed["backupId"], listed["momentMs"]) == (done.backup_id, done.moment_ms)

        store.down = True
        await rest("POST", "backups")
        await ended(second)
        assert await metrics(first) == {"moment": done.moment_ms / 1000, "running": 0, "failed": 1}
        (finding,) = await findings()
        assert finding.code == "backup_failed" and "is down" in finding.problem
        text = (await root.get("servers")).text
        assert done.backup_id in text and "is down" in text
        async with world.visitor(tenant_of(topic)) as boss:
            for name in ("servers", "./"):
                assert "backup" not in (await boss.get(name)).text.lower()


def test_doctor_reports_slow_and_flawed_backups_and_forgets_a_trial():
    running = BackupProgress("id", "b1", "/store", 0)
    failed = replace(running, state=BackupState.FAILED, error="full")
    complete = replace(running, state=BackupState.COMPLETE)

    def codes(now_ms, *runs):
        return [one.code for one in of_backups(BackupsRecord(*runs), now_ms)]

    assert codes(LONG_MS - 1, running) == codes(TRIAL_MS, failed) == codes(0, complete) == []
    assert codes(LONG_MS, running) == ["backup_slow"]
    assert codes(0, failed) == codes(TRIAL_MS, failed, complete) == ["backup_failed"]
    assert codes(0, replace(complete, error="it lacks 2 ledgers")) == ["backup_failed"]
