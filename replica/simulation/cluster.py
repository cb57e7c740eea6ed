"""Simulated cluster: its hosts and clients, and an operator that replaces members and switches protocols."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Final

from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Options,
    ProtocolSpec,
    ReplicaId,
    option_names,
    parse_options,
)
from replica.consensus.membership import with_first_candidates
from replica.consensus.registry import find_protocol
from replica.consensus.switching import require_quorum, switched_configuration, with_first_leaders
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.operations import RaiseFeatureLevel
from replica.simulation.controls import Controls
from replica.simulation.environment.network import Network
from replica.simulation.environment.world import World
from replica.simulation.faults.switches import decode_switch
from replica.simulation.invariants.base import InvariantChecker, bind
from replica.simulation.invariants.by_epoch import EpochCheckers
from replica.simulation.invariants.registry import create_default_checker
from replica.simulation.oracles.base import Oracle
from replica.simulation.oracles.convergence import ConvergenceOracle
from replica.simulation.oracles.per_object import ObjectOracle
from replica.simulation.oracles.registers import CasRegisterOracle, RegisterOracle
from replica.simulation.oracles.total_order import TotalOrderOracle
from replica.simulation.plan import Plan
from replica.simulation.server.host import Host
from replica.simulation.server.process import Process
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.profile import ProtocolCatalog
from replica.simulation.server.state import abilities_of
from replica.simulation.workload.client import Client
from replica.simulation.workload.history import ClientOperation

SKIP_CATCH_UP_SHARE: Final = 0.3
"""Share of reconfigurations that are requested before the new member has caught up."""


def _has_read_index(spec: ProtocolSpec, configuration: Configuration) -> bool:
    offered = spec.offers(parse_options(spec, configuration.options))
    return bool(offered.reads - {"log"}) and not spec.capabilities.registers


class Cluster:
    """Hosts, clients and the simulated operator in one `World`."""

    def __init__(
        self,
        plan: Plan,
        spec: ProtocolSpec,
        replicas: int,
        *,
        controls: Controls | None = None,
        readable: bool = False,
        others: Mapping[str, ProtocolSpec] | None = None,
        witness: InvariantChecker | None = None,
    ) -> None:
        """``others`` are further protocols that a reconfiguration may switch to; ``witness`` is the invariant
        checker.
        """
        self.plan = plan
        self.world = World(plan.seed, readable=readable)
        self.network = Network(self.world, plan.links, plan.client_links, spread=plan.spread)
        switched = [decode_switch(fault.detail)[0] for fault in plan.faults if fault.kind == "switch"]
        tested = plan.name_of(spec)
        further = {
            name: find_protocol(name) for name in (*plan.protocols, *switched) if name not in {tested, spec.name}
        }
        self.protocols = ProtocolCatalog({**further, **(others or {}), spec.name: spec, tested: spec})
        self.spec = spec
        self.controls = controls or Controls()
        self.witness = bind(witness or create_default_checker(spec), spec)
        self.history: list[ClientOperation] = []
        self.healed = False
        self.draw: random.Random = self.world.generator("operator")
        self.configuration = plan.first_configuration(spec, replicas)
        self._configurations = [self.configuration]
        """Every configuration that the operator knows of, oldest first."""
        self.oracle = self._create_oracle()
        self._catch_up_draw = self.world.generator("haste")
        self._skip_catch_up = False
        """True if the pending reconfiguration does not wait for the new member to catch up."""
        self.change: Configuration | None = None
        """The configuration that the operator has requested and that is not decided yet."""
        self.rival: Configuration | None = None
        """A conflicting configuration that a second operator requests at the same time."""
        self._leaving: list[ReplicaId] = []
        self._decided = 0
        self.hosts: dict[ReplicaId, Host] = {}
        for replica in range(1, replicas + 1):
            self._add_host(replica, joining=False)
        self.clients = [
            Client(
                self.world,
                self.network,
                self.oracle,
                number=index + 1,
                profile=profile,
                directory=self._directory,
                history=self.history,
                read_index=_has_read_index(spec, self.configuration),
                follower_reads=spec.capabilities.follower_reads,
                abilities=abilities_of(spec.capabilities),
                exactly_once=spec.capabilities.exactly_once,
                stale=not spec.capabilities.registers,
            )
            for index, profile in enumerate(plan.clients)
        ]
        self._leader: ReplicaId = 0

    def _create_oracle(self) -> Oracle:
        """Return the oracle for the protocol's kind of ordering."""
        capabilities = self.spec.capabilities
        if capabilities.registers and not capabilities.linearizable:
            return ConvergenceOracle(self.world, self.configuration, self.witness)
        if capabilities.registers and capabilities.compare_and_set:
            return CasRegisterOracle(self.world, self.configuration, self.witness)
        if capabilities.registers:
            return RegisterOracle(self.world, self.configuration, self.witness)
        if capabilities.total_order:
            checkers = EpochCheckers(self.plan.name_of(self.spec), self.witness, self.protocols.find)
            return TotalOrderOracle(
                self.world,
                self.configuration,
                checkers,
                sessions_max=self.plan.sessions_max,
                raised_limits=self.plan.raised_limits,
            )
        return ObjectOracle(self.world, self.configuration, self.witness, sessions_max=self.plan.sessions_max)

    def _add_host(self, replica: ReplicaId, *, joining: bool) -> Host:
        index = len(self.hosts)
        host = Host(
            self.world,
            self.network,
            self.protocols,
            self.oracle,
            replica=replica,
            configuration=self.configuration,
            joining=joining,
            profile=self.plan.hosts[index % len(self.plan.hosts)],
            run=Process,
            clock_rate=1.0 if self.healed else self.plan.clock_rates[index % len(self.plan.clock_rates)],
            controls=self.controls,
            sessions_max=self.plan.sessions_max,
            raised_limits=self.plan.raised_limits,
        )
        self.hosts[replica] = host
        return host

    def _directory(self) -> list[ReplicaId]:
        """Return the replicas that clients may contact. After healing, permanently stopped ones refuse connections."""
        return [
            replica
            for replica in self.configuration.replicas
            if not (self.hosts[replica].retired or (self.healed and self.hosts[replica].stopped))
        ]

    @property
    def current_spec(self) -> ProtocolSpec:
        """The protocol of the latest epoch that the operator knows of."""
        return self.protocols.find(self.configuration.protocol)

    def members(self) -> list[Host]:
        """Return the members that may still run."""
        return [host for host in self.all_members() if host.usable]

    def around(self) -> list[Host]:
        """Return all hosts that may still run. A removed replica listens to its old peers until it is retired."""
        return [host for host in self.hosts.values() if host.usable]

    def all_members(self) -> list[Host]:
        """Return all members, including permanently lost ones."""
        return [self.hosts[replica] for replica in self.configuration.replicas]

    def _monitor(self) -> None:
        """Track the configuration, retry a pending change and count leader changes, twice per election timeout."""
        self._track_configuration()
        leader = self.find_leader()
        if leader is not None:
            if self._leader and leader.replica != self._leader and self.current_spec.capabilities.routing == "leader":
                self.world.count("leader changes")
                if any(client.outstanding for client in self.clients):
                    self.world.count("leader changes with proposals in flight")
            self._leader = leader.replica
            self._raise_level(leader)
        if self.change is not None:
            if leader is not None and leader.process is not None and not leader.paused:
                requested = [self.change] if self.rival is None else [self.change, self.rival]
                self.draw.shuffle(requested)
                for configuration in requested:
                    if self._learners_ready(configuration, leader.process):
                        leader.process.enter(leader.process.reconfigure, configuration)
        elif self._leaving and not self.healed:
            if self.draw.random() < 0.2:
                self._retire(self._leaving[0])
        elif self._leaving:
            self._retire(self._leaving[0])
        self.world.after(self.plan.unit_s / 2, self._monitor)

    def _raise_level(self, leader: Host) -> None:
        """Propose the newest feature level, from the planned time until it is decided."""
        if self.plan.raise_level_at is None or self.world.now < self.plan.raise_level_at:
            return
        undecided = isinstance(self.oracle, TotalOrderOracle) and not self.oracle.model.raised
        if undecided and leader.process is not None and not leader.paused:
            payload = pack_payload(0, encode_operations([RaiseFeatureLevel(SUPPORTED_LEVEL)]), system=True)
            leader.process.enter(leader.process.propose, Command(payload))

    def _learners_ready(self, configuration: Configuration, leader: ProcessInterface) -> bool:
        """Return True if the new members have caught up, or need not. Only totally ordered protocols have learners."""
        if self._skip_catch_up or not self.spec.capabilities.total_order:
            return True
        joining = set(configuration.replicas) - set(self.configuration.replicas)
        ready = [leader.expect(learner) for learner in sorted(joining)]
        return all(ready)

    def _track_configuration(self) -> None:
        """Adopt the configurations decided since the last call."""
        for decision in self.oracle.configurations[self._decided :]:
            gone = set(self.configuration.replicas) - set(decision.replicas)
            if self.rival is not None:
                # The new member of the losing proposal never joins.
                wanted = {*self.rival.replicas, *(self.change.replicas if self.change is not None else ())}
                gone |= wanted - set(decision.replicas)
                self.world.count("rival changes")
            self._leaving.extend(sorted(gone - set(self._leaving)))
            if decision.first_leaders:
                self.world.count("protocol switches")
                self.world.count(f"protocol switches to {decision.protocol}")
            self.configuration = decision
            self._configurations.append(decision)
            for client in self.clients:
                client.read_index = _has_read_index(self.current_spec, decision)
                client.follower_reads = self.current_spec.capabilities.follower_reads
            self.change = self.rival = None
        self._decided = len(self.oracle.configurations)

    def _retire(self, replica: ReplicaId) -> None:
        """Take a removed replica out of service. Until then it keeps contacting the cluster."""
        host = self.hosts[replica]
        if replica in self._leaving:
            self._leaving.remove(replica)
        if replica in self.configuration.replicas or host.retired:
            return
        host.retired = True
        if host.process is not None:
            host.crash(power=False, why="retired")

    def find_leader(self) -> Host | None:
        """Return a host that accepts commands, if there is one."""
        for host in self.hosts.values():
            driver = None if host.process is None else host.process.driver
            if driver is not None and driver.sealed is None and driver.status().accepting:
                return host
        return None

    def may_lose(self, host: Host) -> bool:
        """Return True if no reconfiguration is pending and the other voting members form a quorum.

        A new member counts only once its peers have recorded its disk: until then it depends on all of them. A decided
        reconfiguration counts only once one of the others has stored it: until then they need the old quorums too.
        """
        return self.change is None and self._has_quorum_without(host)

    def _has_quorum_without(self, host: Host) -> bool:
        if host.replica not in self.configuration.replicas or any(each.doomed for each in self.members()):
            return False
        left = [
            member for member in self.members() if member is not host and member.disk.admitted and not member.doomed
        ]
        survivors = {member.replica for member in left}
        reached = max((member.durable_epoch for member in left), default=0)
        return all(
            self.oracle.checker.suffices(configuration, survivors.intersection(configuration.replicas))
            for configuration in self._configurations
            if configuration.epoch >= reached
        )

    def lost(self, host: Host) -> None:
        """Mark a replica as permanently lost, and schedule its replacement if the protocol supports that."""
        host.doomed = True
        if self.spec.capabilities.reconfiguration:
            self.world.after(self.draw.random() * 2 * self.plan.unit_s, self.replace_member, host)

    def replace_member(self, host: Host) -> bool:
        """Request a reconfiguration that replaces ``host`` with a new replica. Return False if that is not possible
        now.
        """
        if self.change is not None or self.healed or host.replica not in self.configuration.replicas:
            return False
        self.change = self._successor(host)
        self.rival = None
        self._skip_catch_up = self._catch_up_draw.random() < SKIP_CATCH_UP_SHARE
        if self.draw.random() < self.plan.rivals:
            other = self.draw.choice(self.members() or [host])
            if self._has_quorum_without(other):
                self.rival = self._successor(other)
        return True

    def switch_protocol(self, name: str, options: Options) -> bool:
        """Request a switch, as the rival of a pending change if there is one. Return False if a node would refuse."""
        self._track_configuration()
        proposer = self.find_leader() or next((host for host in self.members() if host.up), None)
        if proposer is None or self.rival is not None or self.healed:
            return False
        name = self.plan.name_of(self.spec) if name == self.spec.name else name
        spec = self.protocols.find(name)
        voters = {host.replica for host in self.members() if host.up and host.disk.admitted and not host.doomed}
        try:
            following = switched_configuration(self.configuration, name, spec, options)
            require_quorum(spec, following, voters)
        except ConfigurationError:
            self.world.count("switches refused")
            return False
        following = with_first_leaders(following, proposer.replica, voters)
        if self.change is None:
            self.change = following
        else:
            self.rival = following
        if proposer.process is not None and not proposer.paused:
            proposer.process.enter(proposer.process.reconfigure, following)
        return True

    def _successor(self, host: Host) -> Configuration:
        """Create a new host and return the configuration in which it replaces ``host``."""
        now = self.configuration
        replica = max(self.hosts) + 1
        protocol = self.draw.choice(self.plan.protocols) if self.plan.protocols else now.protocol
        known = option_names(self.protocols.find(protocol))
        newcomer = self._add_host(replica, joining=True)
        self.world.after(self.draw.random() * self.plan.unit_s, newcomer.start)
        following = Configuration(
            epoch=now.epoch + 1,
            members=tuple(
                self.plan.member(replica) if member.replica == host.replica else member for member in now.members
            ),
            protocol=protocol,
            options={name: value for name, value in now.options.items() if name in known},
            retired=(*now.retired, host.replica),
        )
        if not self.plan.hints:
            return following
        proposer = self.find_leader() or host
        return with_first_candidates(self.spec, following, proposer.replica, set(now.replicas))
