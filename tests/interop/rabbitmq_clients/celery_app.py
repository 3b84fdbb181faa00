"""The tasks of test_celery.py. Workers run this module; `COOKBOOK` selects the cookbook's app."""

import json
import os
import sys
from pathlib import Path

from celery import Celery

from server.local.commands import ROOT


def cookbook_app() -> Celery:
    """Return the app of the cookbook's page, for the brokers in `AMQP_URL`."""
    page = (ROOT / "docs/clients/rabbitmq.md").read_text()
    section = page.partition("\n### Celery\n")[2]
    exec(section.partition("```python\n")[2].partition("```")[0], names := {"__name__": "tasks"})
    return names["app"]


def new_app(url: str, queue: str, **settings) -> Celery:
    """Return an app with Celery's defaults, and a queue of its own."""
    app = Celery(broker=url, backend="rpc://", set_as_current=False)
    app.conf.update(task_default_queue=queue, **settings)
    return with_tasks(app)


def with_tasks(app: Celery) -> Celery:
    @app.task(name="echo", shared=False)
    def echo(value):
        return value

    @app.task(name="fail", shared=False)
    def fail(text):
        raise ValueError(text)

    @app.task(name="third_time", bind=True, shared=False)
    def third_time(task):
        if task.request.retries < 2:
            raise task.retry(countdown=0.2)
        return task.request.retries

    @app.task(name="note", ignore_result=True, shared=False)
    def note(path, number):
        with Path(path).open("a") as file:
            file.write(f"{number}\n")

    return app


if __name__ == "__main__":
    if os.environ.get("COOKBOOK"):
        with_tasks(cookbook_app()).start(sys.argv[1:])
    else:
        new_app(os.environ["AMQP_URL"], **json.loads(os.environ["SETTINGS"])).start(sys.argv[1:])
