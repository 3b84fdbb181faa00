"""The commands that this package adds to `magnetar`.

`magnetar.cli.command_table.SERVER_COMMANDS` must have the first word of each.
"""

import typer

from server.commands import backup, config, ledger_tools, local, restore, upgrade, users
from server.commands.cluster_tools import add_cluster_tools
from server.commands.offline_tools import add_offline_tools
from server.commands.servers import add_servers, cluster_commands

app = typer.Typer(pretty_exceptions_enable=False, rich_markup_mode=None)
add_servers(app)
add_cluster_tools(app)
add_offline_tools(app)
cluster_commands.command("upgrade")(upgrade.upgrade)
app.command("restore")(restore.restore)
app.add_typer(backup.app, name="backup")
app.add_typer(config.app, name="config")
app.add_typer(users.app, name="users")
app.add_typer(local.app, name="local")
app.add_typer(ledger_tools.app, name="ledger")
