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
- `cluster_pages`, `tenant_pages`, `policy_pages`, `topic_pages`, `subscription_pages`,
  `message_pages`, `delayed_pages`, `dead_letter_pages`, `exchange_pages`: the pages and actions,
  by subject
- `group_pages`: Kafka's consumer groups and share groups
- `connect_pages`: a first program for each family of clients
- `queue_pages`, `queue_policy_pages`, `bindings`: queues, their policies, and bindings
- `topology_drawing`: lays out exchanges, bindings and queues
- `schema_pages`: schemas, their versions and differences
- `transaction_pages`: the open transactions
- `connection_pages`, `user_pages`, `tenant_choice`: connections and users, and whose are shown
- `device_pages`: MQTT sessions and retained messages
- `rendering`: the template engine, which escapes and shortens every value
- `listing`: filters, sorts and pages a list
- `payloads`, `charts`, `formats`: turn values into text and drawings

`templates/` has the HTML, and `static/` the style sheet and the script.
"""
