"""Chooses the site that serves one namespace, among those of the service URL. No I/O."""

from __future__ import annotations

import math


class SiteChoice:
    """Sites are positions in the URL. The one that serves is left when it says that it is on
    standby, or after it has failed for `switch_s`. Two switches are at least `switch_s` apart."""

    def __init__(self, sites: int, switch_s: float) -> None:
        self._sites = sites
        self._switch_s = switch_s
        self._switched_s = -math.inf
        self._failing_since_s = math.inf
        self.serving: int | None = None
        self.next = 0
        """The site to ask."""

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
        """Whether to use the answer: a late one from a site that was left must not lead back."""
        if site not in (self.next, self.serving):
            return False
        if self.serving not in (None, site):
            self._switched_s = now_s
        self.serving = self.next = site
        self._failing_since_s = math.inf
        return True
