"""Who asks, and whether they may.

    credentials ─▶ providers ─▶ Principal ─▶ AccessControl.check(principal, operation, resource)

Doors only pass on the credentials. `authenticator` asks the `providers` whose they are, `rules`
says what each operation needs, and `Broker.permit` is the one place that decides. Off by default.
"""
