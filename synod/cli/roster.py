"""What the commands show of single sign-on: each user's state, its namesakes, and the blocks and removals."""

from __future__ import annotations

import time
from typing import Any

import click

from replica.client import Auth, Unsupported
from replica.kv.auth.people import address_in_name, base_name, find_person, restriction_of
from replica.kv.auth.records import EXTERNAL_PREFIX, Person, Restriction
from replica.kv.operations import AuthDetails, People
from replica.text.output import printable


def read_details(cluster: Auth) -> AuthDetails:
    """Return `Auth.describe_details`, which has nothing to report below feature level 5."""
    try:
        return cluster.describe_details()
    except Unsupported:
        return AuthDetails(0)


class Roster:
    """A cluster's users, as an administrator has read them. It works at every feature level."""

    def __init__(self, cluster: Auth) -> None:
        """Raises `SynodError`."""
        try:
            people = cluster.describe_people()
        except Unsupported:  # below feature level 6
            people = People(0)
        self.records = cluster.describe()
        self.details = read_details(cluster)
        self.external_users = {each.name: each for each in self.details.external_users}
        self.people = {each.name: each for each in people.users}
        self.restrictions = people.restrictions
        self._states = people.states

    def state_of(self, user: str) -> str:
        """Return ``blocked``, ``expired``, ``suspended`` or ``active``: the first that applies, by this clock."""
        state, external = self._states.get(user, "active"), self.external_users.get(user)
        if state != "blocked" and external is not None and external.expires_at <= time.time():
            return "expired"
        return state

    def address_of(self, user: str) -> str:
        """Return a user's verified address, or else the one in its name; empty if there is neither."""
        person = self.people.get(user)
        return person.address if person and person.address else address_in_name(user)

    def mark(self, user: str) -> str:
        """Return a user's name, followed by its state unless it is active."""
        state = self.state_of(user)
        return user if state == "active" else f"{user} ({state})"

    def is_misnamed(self, user: str) -> bool:
        """Return True for a local user that an earlier release has given a name of single sign-on."""
        return user.startswith(EXTERNAL_PREFIX) and user not in self.external_users

    def find(self, wanted: str) -> list[Restriction]:
        """Return what is known of the person with this user name or address, each with the restrictions in force."""
        found = find_person(wanted, list(self.people.values()), self.restrictions)
        return [restriction_of(person, self.restrictions) for person in found]

    def namesakes_of(self, wanted: str) -> list[str]:
        """Return the other users that may be the same person: those with the same address, or name but for ``~N``."""
        names = {base_name(wanted), EXTERNAL_PREFIX + (address_in_name(wanted) or wanted)}
        by_name = {name.lower() for name in names if name.startswith(EXTERNAL_PREFIX)}
        if wanted.startswith(EXTERNAL_PREFIX):  # people often had a local user before single sign-on
            by_name |= {base_name(wanted).removeprefix(EXTERNAL_PREFIX).lower(), self.address_of(wanted)}
        by_address = {each.person.name for each in self.find(wanted)}
        others = (user.name for user in self.records.users if user.name != wanted)
        return [name for name in others if name in by_address or base_name(name).lower() in by_name]

    def warn_of_namesake(self, name: str, consequence: str) -> None:
        """Print a warning about a result of `namesakes_of`."""
        kind = "the user" if name in self.external_users else "the local user"
        warn(f"{kind} {name} may be the same person, and {consequence}")


def describe_restriction(restriction: Restriction) -> dict[str, Any]:
    """Return a block or removal as JSON."""
    person = restriction.person
    identity = {"name": person.name, "issuer": person.issuer, "subject": person.subject, "address": person.address}
    return identity | {"blocked": restriction.blocked, "removed_roles": list(restriction.removed_roles)}


def describe_person(person: Person) -> str:
    """Return a person's name, and what a restriction recognizes it by."""
    if not person.subject:
        return f"{person.name} (anyone with this address)"
    return f"{person.name} ({person.subject} at {person.issuer}; {person.address or 'no verified address'})"


def warn(message: str) -> None:
    """Print a warning to standard error."""
    click.echo(printable(f"Warning: {message}"), err=True)
