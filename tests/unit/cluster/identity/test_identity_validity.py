"""A node whose certificate has expired loses its special rights, but stays a member.

Only an operator's revocation removes it.
"""

import pytest

from cluster.base.ids import NodeId
from cluster.identity.refusals import ValidationRule
from cluster.identity.validity import (
    Revocations,
    Validity,
    certificate_status,
    check_revocation,
    validity_at,
)
from tests.support.builders.identities import DAY, HOUR, NOW, Lab

LAB = Lab()
NODE = LAB.join(LAB.invite(lifetime_days=100), "gpu-17").identity
BEGIN, END = NODE.window.begin_unix_seconds, NODE.window.end_unix_seconds
RENEW = "run `esnode cluster invite --rack r01 --uses 1 | ssh gpu-17 sudo esnode cluster renew`"


def test_validity_starts_an_hour_early_and_ends_with_the_invite() -> None:
    assert (BEGIN, END) == (NOW - HOUR, NOW + 100 * DAY)


@pytest.mark.parametrize(
    ("now", "validity", "roles", "alarm"),
    [
        pytest.param(
            BEGIN - 1,
            Validity.NOT_YET,
            (),
            "certificate of gpu-17 in rack r01 is not valid yet; check clock synchronization",
            id="before",
        ),
        pytest.param(BEGIN, Validity.CURRENT, ("power", "work"), None, id="first-second"),
        pytest.param(END - 30 * DAY, Validity.CURRENT, ("power", "work"), None, id="30-days-left"),
        pytest.param(
            END - 30 * DAY + 1,
            Validity.ENDING,
            ("power", "work"),
            "certificate of gpu-17 in rack r01 expires in 29 days; " + RENEW,
            id="less-than-30-days-left",
        ),
        pytest.param(
            END,
            Validity.ENDING,
            ("power", "work"),
            "certificate of gpu-17 in rack r01 expires in 0 days; " + RENEW,
            id="last-second",
        ),
        pytest.param(
            END + 1,
            Validity.ENDED,
            (),
            "certificate of gpu-17 in rack r01 has expired, so the node gets no jobs from its "
            "peers; " + RENEW,
            id="after",
        ),
    ],
)
def test_roles_apply_only_while_the_certificate_is_valid(
    now: int, validity: Validity, roles: tuple[str, ...], alarm: str | None
) -> None:
    standing = certificate_status(NODE, now)

    assert (standing.validity, standing.roles, standing.alarm) == (validity, roles, alarm)
    assert validity_at(NODE.window, now) is validity


@pytest.mark.parametrize(
    ("revocations", "rule"),
    [
        pytest.param(Revocations(), None, id="nothing"),
        pytest.param(
            Revocations(node_ids=frozenset({NODE.node_id})), ValidationRule.REVOKED, id="key"
        ),
        pytest.param(
            Revocations(serials=frozenset({NODE.serial})), ValidationRule.REVOKED, id="certificate"
        ),
        pytest.param(
            Revocations(removals=frozenset({(NODE.node_id, NODE.serial)})),
            ValidationRule.REMOVED,
            id="removed",
        ),
        pytest.param(
            Revocations(removals=frozenset({(NODE.node_id, 1)})),
            None,
            id="removed-with-an-older-certificate",
        ),
        pytest.param(
            Revocations(serials=frozenset({NODE.rights.serial})), None, id="its-invite-alone"
        ),
        pytest.param(
            Revocations(node_ids=frozenset({NodeId(b"x" * 16)}), serials=frozenset({1})),
            None,
            id="others",
        ),
    ],
)
def test_revoked_identity_is_rejected(
    revocations: Revocations, rule: ValidationRule | None
) -> None:
    refused = check_revocation(NODE, revocations)

    assert (refused.rule if refused else None) is rule
