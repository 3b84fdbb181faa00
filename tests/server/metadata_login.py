"""A login for the metadata of a cluster of processes."""

from pathlib import Path

from metadata.credentials import Login

LOGIN = Login("magnetar", "a long password")


def login_file(folder: Path) -> Path:
    (file := folder / "metadata.login").write_text(f"{LOGIN.user}:{LOGIN.password}\n")
    return file


def login_variables(folder: Path) -> dict[str, str]:
    """Return the environment that gives the login to the processes of any release."""
    commands = ("METADATA", "CLUSTER_INIT", "BOOKIE", "BROKER")
    return {f"MAGNETAR_{one}_METADATA_CREDENTIALS": str(login_file(folder)) for one in commands}
