"""The `magnetar` command.

Start reading at `app`, which names the commands. They are in `messaging`, `admin` and `operating`;
other distributions add theirs through `plugins`. Nothing heavy is imported before a command runs,
so that `--help` and completion answer at once.
"""
