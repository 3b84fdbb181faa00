"""The saved context of a local cluster. A context that the user has saved or changed stays."""

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from magnetar.cli.saved_contexts import URL_VARIABLE, SavedContexts
from magnetar.cli.server_packages import require_libraries
from magnetar.errors import MagnetarError

if TYPE_CHECKING:
    from server.local.folder import Folder


def _is_ours(saved: SavedContexts, folder: Folder) -> bool:
    return saved.contexts.get(folder.name) == {URL_VARIABLE: folder.read().context_url}


def save(folder: Folder, *, select: bool) -> str:
    """Save the URL of all brokers, and return a sentence on how commands reach them.

    With `select`, the context becomes the current one if there is none.
    """
    name = folder.name
    layout = folder.read()
    saved = SavedContexts.read()
    if name in saved.contexts and not _is_ours(saved, folder):
        return f"your context {name} is unchanged; give commands --url {layout.service_url}"
    layout.context_url = layout.service_url
    saved.contexts[name] = {URL_VARIABLE: layout.context_url}
    if select and not saved.current:
        saved.current = name
    saved.write()
    folder.write(layout)
    for variable in URL_VARIABLE, "MAGNETAR_CONTEXT":
        if os.environ.get(variable):
            return f"{variable} is set; to reach this cluster, run `magnetar --context {name} …`"
    if saved.current == name:
        return f"the current context is {name}, so other commands reach this cluster"
    return (
        f"the current context stays {saved.current}; to reach this cluster, run `magnetar --context"
        f" {name} …` or `magnetar context use {name}`"
    )


def release(folder: Folder, *, remove: bool) -> str:
    """Stop using the cluster's context. Return a sentence if it was the current one."""
    saved = SavedContexts.read()
    if not _is_ours(saved, folder):
        return ""
    was_current = saved.current == folder.name
    if was_current:
        saved.current = ""
    if remove:
        del saved.contexts[folder.name]
    saved.write()
    return f"{folder.name} is no longer the current context" if was_current else ""


def metadata_url(name: str) -> str:
    """Return the metadata URL of the local cluster that saved this context, or ""."""
    require_libraries()
    from server.local.folder import Folder

    with suppress(MagnetarError, OSError):  # the context is not that of a local cluster
        folder = Folder(name)
        if _is_ours(SavedContexts.read(), folder):
            return folder.read().store.metadata_url
    return ""
