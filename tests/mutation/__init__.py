"""Mutation testing of MultiPaxos and the quorum systems: checks that the tests fail when a guard is wrong.

cosmic-ray supplies the mutations: a different comparison, ``and`` for ``or``, or a negation added or removed. A seed
samples the mutations that apply to `SOURCES`. Each is made in a copy of the tree, which then runs the unit tests (to
the first failure) and a few dozen simulated seeds. A mutant that passes both has *survived*; the command fails unless
`SURVIVORS.md` explains it.

Assertions are not mutated, since weakening one does not change correct code. Nor is the code of planted bugs.

``make mutants`` runs it. It is not part of the test suite because it takes 15 minutes on two cores.
"""
