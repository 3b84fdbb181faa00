"""The web console at `/console`: pages rendered by the broker, and one small script.

Each page and each form is an object in a table. Its handler calls `broker.service.administration`
with the caller's permissions, as a REST route does. All pages are in one folder and name their
subject in the query string. Every link is therefore relative, and works behind a proxy that adds a
prefix.

Modules, in reading order:

- `mount`: adds the console to the HTTP server, and loads it on first use
- `page`: the classes for a page, a form's action and a request
- `serving`: authenticates, authorizes and renders a request
- `session`: the cookies for signing in and against cross-site requests
- `pages`: the pages and actions, by subject
- `rendering`: the template engine, which escapes and shortens every value
- `addresses`: the addresses that work from where the browser is
- `listing`: filters, sorts and pages a list
- `payloads`, `charts`, `formats`: turn values into text and drawings

`templates/` has the HTML, and `static/` the style sheet and the script.
"""
