"""A server's check fails for what would keep it from starting."""

from dataclasses import replace

import pytest

from broker.settings import AccessSettings
from magnetar.enums import AccessControlMode
from magnetar.errors import InvalidArgument, NotSupported
from metadata.brokers import BrokerRegistration, BrokerRepository
from metadata.levels import MINIMUM
from server.parts import Broker
from server.security import Security
from server.storage_parts import Bookie
from server.upgrade.start_check import check_start
from tests.server.upgrade.served import ANY_PORT, cluster


async def test_a_check_finds_a_generated_id_and_leaves_the_data_alone(tmp_path):
    (data := tmp_path / "bookie").mkdir()
    (data / "bookie-id").write_text("bookie-1a\n")
    async with cluster(tmp_path) as (url, _):
        checked = await check_start(Bookie(url, 6, data, ANY_PORT, None), "")

    assert (checked.kind, checked.id, checked.options["metadata"]) == ("bookie", "bookie-1a", url)
    assert [*data.iterdir()] == [data / "bookie-id"]


async def test_open_metadata_a_missing_key_and_a_server_that_is_too_old_are_found(tmp_path):
    access = AccessSettings(mode=AccessControlMode.ENFORCE, token_key=str(tmp_path / "no.key"))
    async with cluster(tmp_path) as (url, store):
        broker = Broker(url, 6, ANY_PORT, None)

        with pytest.raises(InvalidArgument, match="close the metadata"):
            await check_start(replace(broker, security=Security(access)), "")
        with pytest.raises(InvalidArgument, match=r"no\.key"):
            allowed = Security(access, allows_open_metadata=True)
            await check_start(replace(broker, security=allowed), "")
        old = BrokerRegistration("old", "", ANY_PORT, level=MINIMUM - 1)
        await BrokerRepository(store).register(old)
        with pytest.raises(NotSupported, match="registered: broker old"):
            await check_start(broker, "")
