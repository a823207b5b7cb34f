"""A prediction names each budget that it needed but could not read."""

import pytest

from esnode.client import AgentUnreachable
from esnode.sdk.forecast import capacity
from esnode.sdk.forecast.capacity import DomainParts


def unreachable(*_, **__):
    raise AgentUnreachable("no answer")


@pytest.mark.parametrize(
    ("read_domain", "is_named"),
    [
        (unreachable, True),
        (lambda *_, **__: (None, True), True),
        (lambda *_, **__: (None, False), False),
    ],
    ids=["unreachable", "no-node-answers", "no-budget"],
)
def test_unread_fallback_is_named_for_each_rack_that_needs_it(monkeypatch, read_domain, is_named):
    monkeypatch.setattr(capacity, "read_domain", read_domain)
    parts = DomainParts(None, None)

    for _ in ("r01", "r02"):
        assert parts.fallbacks(["row:a"]) == {}
        assert ("The budget of row:a cannot be read" in str(parts.take_unread_notes())) == is_named
    assert parts.take_unread_notes() == []
