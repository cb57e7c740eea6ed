"""Every public call that writes has a rule of the model-based test, or a stated reason."""

import click

import synod
from synod.cli.md import group
from synod.console.editing import actions
from tests.model.copies.rules import RULES as COPY_RULES
from tests.model.guard import calls_with_reasons, public_calls
from tests.model.rules import RULES

WITH_RULES = {call for rule in (*RULES, *COPY_RULES) for call in (*rule.calls, *rule.also)}


def unclassified():
    return public_calls() - WITH_RULES - calls_with_reasons()


def test_every_public_call_has_a_rule_or_a_reason():
    assert not unclassified(), "add a rule to tests/model/rules, or a reason to tests/model/guard.py"


def test_rules_and_reasons_name_calls_that_exist_and_not_the_same_ones():
    assert not (WITH_RULES | calls_with_reasons()) - public_calls()
    assert not WITH_RULES & calls_with_reasons()


def test_a_new_call_command_or_form_is_noticed(monkeypatch):
    monkeypatch.setattr(synod.Metadata, "shred", lambda _: None, raising=False)
    monkeypatch.setitem(group.md.commands, "shred", click.Command("shred"))
    monkeypatch.setitem(actions.ACTIONS, "shred", None)
    assert unclassified() == {"Metadata.shred", "md shred", "form shred"}
