"""The study behind this laboratory, again: `synod bench study`.

"Dissecting the Performance of Strongly-Consistent Replication Protocols" (SIGMOD 2019) measured protocols in one
framework and held a model beside them. Here the same workloads meet the protocols of this build, in virtual time with
the costs that were measured on this machine (`bench.simulated`), or in real processes. The page has each curve beside
the published one, and says where the two differ and what that is due to.

Theory of operation
-------------------
`figures.toml` declares the figures and `published.toml` holds what was published (`declared` reads both). A figure is
an experiment over several *series*, each a protocol with its options. It is run once as Synod is, and again under other
*settings*, each of which tries one explanation: no syncs, no batches, an answer at the commit. So a difference to a
published value has a reason only if a run shows it (`comparing`): the first setting under which most values agree.

`plans` makes an ordinary suite of the figures, `bench.runs` runs it, and each run has its verdict as ever. `page`
writes one file that needs nothing else; `picture` draws, `growth` says what one machine with so many cores would carry.
`commits` is EPaxos, watched.
"""
