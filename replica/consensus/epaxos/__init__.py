"""EPaxos: every replica proposes, and only commands that interfere are ordered.

**References.** Moraru, Andersen, Kaminsky, *There Is More Consensus in Egalitarian Parliaments* (SOSP 2013). Its
recovery is not used: Sutra, *On the correctness of Egalitarian Paxos* (2020) shows that it is wrong. `recovery`
implements the one that Ryabinin, Gotsman, Sutra give and prove as `EPaxos*` in *Making Democracy Work: Fixing and
Simplifying Egalitarian Paxos* (2025).

**Roles.** Every replica proposes for its own clients, votes, executes, and recovers instances that others left
undecided. There is no global leader. An *instance* decides one batch. Its leader numbers it in its own *space* of
instances.

**Quorums.** The protocol tolerates `f` failures, and keeps its fast path with up to `e`. Classic quorums have `n - f`
members, fast quorums `n - e` including the instance's leader, and `n >= max(2e + f - 1, 2f + 1)`. So a fast quorum is 2
of 3 (f = e = 1), 3 of 5 (f = e = 2), or 4 of 5 with `e = 1`.

**Flow.** A leader puts a batch into its next instance with the dependencies that it knows: `PreAccept(value, D)`. The
others pre-accept it and reply with `D` plus any other interfering instances. If a fast quorum adds nothing, the
instance is decided with `D` in one round trip (the fast path). Otherwise the union of a quorum's replies is voted on
with `Accept` at the first ballot, which takes a second (the slow path). `Commit` informs the rest. A decided instance
is executed after its dependencies (`execution`), and the replica that a client called then replies to it.

**Dependencies** are one number per member, covering that member's space up to the number. An instance depends on the
instances that it covers *and* interferes with (`interference`); of the others that it covers, only the value must be
known. Two commands interfere if one writes what the other reads or writes. A batch interferes as the union of its
commands, which `batch_max = 1` avoids. A leader's proposal follows everything that it has executed, so for instances
that all replicas have executed only the numbers are kept, not the keys.

**Invariants.**

1. *Agreement.* An instance is decided once: its value or a no-op, and its dependencies.
2. *Visibility.* Of two decided instances that interfere, one depends directly on the other.
3. Hence all replicas execute interfering commands in the same order; within a strongly connected component of the
   graph, by (space, number).
4. The promised ballot and the ballot of the vote are separate, and both are persisted.
5. A client's command is in one instance, and in another only after the first is decided as a no-op.
6. A component is delivered in one step, so no state or snapshot contains only part of it.
7. An interfering command that was executed first is also first when both are executed again after a restart.

**Durability.** An instance's number is durable before `PreAccept`; numbers are reserved ahead so that the proposal is
sent at once (`numbering`). A replica's own vote is durable no later than what it counts for, a promise and vote before
any reply, and a decision before `Commit` and before execution. A restart is then only a pause with some lost messages,
so the proofs for the crash-stop model apply.

A command therefore waits for two syncs in sequence: the votes, then the decision. Fast quorums this small cannot avoid
the second, because recovery trusts a leader's report that it has not decided. If a leader could forget, two restarted
leaders out of three could not tell which of their conflicting commands the third had pre-accepted, and would have to
wait for it.

**Reads** are read-only commands, and do not interfere with each other.

**Liveness.** Other replicas recover an instance that is not decided in time (`recovery_s`), one after another, starting
with instances that block execution. Only replicas that receive from a quorum do so, since the others would only preempt
them. A replica has at most `window_instances` unexecuted instances of its own, so dependency chains are finite however
many clients write one key.

**Reconfiguration** takes two decrees (single-decree Paxos) outside the instances: the next configuration, and where
each space ends (`epoch_end`). Everything up to that bound is decided and executed, and the epoch ends there.

**Limits.**

- No decision is possible without `n - f` replicas. There is no total order, and so no global revision.
- The history of executed keys is bounded (`history`). Suppose that a member is down and more than 65 536 keys have been
  used since. Then the recovery of an older instance that fewer than f replicas besides its leader pre-accepted
  unchanged waits for more replies, at worst from all but the leader. This cannot happen with three replicas.
- Two states cannot be merged. If two replicas have each discarded what the other lacks, only a third that has both can
  help. They prevent this while they are in contact, and for ten seconds afterwards (`catchup`).
"""

from .options import EPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "EPaxosOptions"]
