"""Who counts as one person under single sign-on. Pure functions, which the state machine and the commands share.

A provider identifies a person by issuer and subject. Either can change, as when a company moves to another provider,
and the person then gets a second user such as ``sso:ada@example.org~2``. So a verified address identifies a person too.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from .records import EXTERNAL_PREFIX, Person, Restriction

_SUFFIX: Final = re.compile(r"~[0-9]+\Z")


def base_name(name: str) -> str:
    """Return a user's name without the suffix ``~N`` that it got because the name was taken."""
    return _SUFFIX.sub("", name)


def address_in_name(name: str) -> str:
    """Return the address that a name such as ``sso:Ada@example.org~2`` holds, or an empty string."""
    address = base_name(name).removeprefix(EXTERNAL_PREFIX).lower()
    return address if "@" in address else ""


def is_same_person(one: Person, other: Person) -> bool:
    """Return True if both have the same issuer and subject, or the same address. Names do not count."""
    if one.subject and (one.issuer, one.subject) == (other.issuer, other.subject):
        return True
    return bool(one.address) and one.address == other.address


def find_person(wanted: str, users: Sequence[Person], restrictions: Iterable[Restriction]) -> list[Person]:
    """Return what is known of the person that an administrator names by a user's name or by an address.

    The name may be that of a deleted user that has a restriction. Any other name counts as the address that it holds,
    so that a person can be named before the first sign-in. The result is empty if it holds none.
    """
    known = {*users, *(each.person for each in restrictions)}
    named = [each for each in known if each.name == wanted and each.subject]
    if not named and (address := address_in_name(wanted)):
        named = [Person(address, address=address)]
        named += [each for each in users if each.address == address]  # their restrictions may hold a former address
    found = {each for each in known if any(is_same_person(each, other) for other in named)}
    return sorted(found or named)


def restriction_of(person: Person, restrictions: Iterable[Restriction]) -> Restriction:
    """Return the union of the restrictions that apply to a person."""
    applying = [each for each in restrictions if is_same_person(each.person, person)]
    removed = {role for each in applying for role in each.removed_roles}
    return Restriction(person, any(each.blocked for each in applying), tuple(sorted(removed)))
