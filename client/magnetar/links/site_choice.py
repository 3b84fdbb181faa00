"""Chooses which cluster (site) in the service URL serves a namespace. It does no I/O."""

import math


class SiteChoice:
    """Chooses the site (cluster) to which the client connects for one namespace.

    Sites are identified by their index in the service URL. The client fails over when the current
    site reports that it is a standby, or has been failing for `switch_s`. Two failovers are at
    least `switch_s` apart.
    """

    def __init__(self, sites: int, switch_s: float) -> None:
        self._sites = sites
        self._switch_s = switch_s
        self._switched_s = -math.inf
        self._failing_since_s = math.inf
        self.serving: int | None = None
        self.next = 0
        """The site for the next lookup."""

    def failed(self, site: int, sent_s: float, now_s: float) -> None:
        if site == self.serving:
            self._failing_since_s = min(self._failing_since_s, sent_s)
        if site != self.serving or now_s - self._failing_since_s >= self._switch_s:
            self.declined(site, now_s)

    def declined(self, site: int, now_s: float) -> None:
        if site == self.next:
            self.prefer((site + 1) % self._sites, now_s)

    def prefer(self, site: int, now_s: float) -> None:
        if now_s - self._switched_s >= self._switch_s:
            self.next = site

    def responded(self, site: int, now_s: float) -> bool:
        """Record a successful lookup, and return whether to use its response.

        A late response from a site that the client has left is ignored.
        """
        if site not in (self.next, self.serving):
            return False
        if self.serving not in (None, site):
            self._switched_s = now_s
        self.serving = self.next = site
        self._failing_since_s = math.inf
        return True
