"""`magnetar token` keeps keys and tokens secret."""

from typer.testing import CliRunner

from magnetar.cli.app import app


def token(*arguments):
    done = CliRunner().invoke(app, ["token", *arguments])
    assert done.exit_code == 0, done.output
    return done.stdout


def test_a_key_is_private_and_a_shown_token_is_not_repeated(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    token("create-key", "cluster.key")
    created = token("create", "app", "--key", "cluster.key").strip()
    (tmp_path / "app.token").write_text(created)

    shown = token("show", "app.token")

    assert "HS256" in shown and created not in shown
    assert (tmp_path / "cluster.key").stat().st_mode & 0o077 == 0
