"""The web console (`synod console`): runs, models, lineage and cluster status in a browser.

The console is a separate process and an ordinary client. It has no durable state, so any number of consoles can serve
one store. Pages are rendered on the server: each has a shareable URL and works without JavaScript, which only adds
plots and live updates.

Invariants:

- *A page shows one revision*, named in its footer. It polls for later writes, which a watch detects, and then refreshes
  itself, at most once a second.
- *User text is never markup.* Names, errors and notes come from any client of the store. Templates escape everything,
  plot labels are escaped, and the Content Security Policy allows only the console's own scripts.
- *Visitors act with their own permissions.* The console has none. If the replicas require tokens, each visitor signs in
  with one. It stays in this process's memory, or is encrypted in the cookie if consoles share a key.
- *No cross-site requests.* Unknown `Host` headers are rejected, which prevents DNS rebinding, and so is any change that
  does not come from one of the console's pages.
- *Nothing is loaded from other hosts.* Plotly is served from the installed package.
"""

from replica.extras import extra

with extra("console"):
    from synod.console.app import create_app
    from synod.console.settings import Settings

__all__ = ["Settings", "create_app"]
