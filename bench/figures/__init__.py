"""``make figures``: measures and rewrites the tables and plots of the manual, in a checkout.

`plan` lists the measurements, each a public benchmark command. `runner` runs them under the `conditions`, and keeps
their `saved` results. `pages` reduces them to the committed `data_files`, and fills the marked regions of the manual
from those files alone.
"""
