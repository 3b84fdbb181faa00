"""Shows who is connected or refused, and what each user may do.

- `operations`: users, grants, ACLs and pattern permissions
- `connections`: lists and closes the connections of clients
- `access`: revokes tokens, and lists refused requests
- `refusals`: the refusals that `magnetar doctor` reports
- `roles`: stored users and other roles, with their permissions
- `questions`, `explanation`: why a user may or may not do something
- `privacy`: hides users and addresses in statistics
"""
