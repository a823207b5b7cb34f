"""A node's certificate is checked for a valid signature even if its issuer is already trusted."""

import random

from cluster.base.ids import ClusterName, NamePrefix, NodeName, RackId
from cluster.identity.enrolment import (
    InviteOptions,
    NodeKeys,
    create_authority,
    issue_invite,
    join,
    open_invite,
)
from cluster.identity.refusals import ValidationFailure, ValidationRule
from cluster.membership.records import Chain
from cluster.node.factory import chain_of, make_chain_validator

NOW = 1_750_000_000


def nodes_of_one_invite(*names: str, seed: int = 1, prefix: str = "") -> list[NodeKeys]:
    random_bytes = random.Random(seed).randbytes
    authority = create_authority(ClusterName("c"), now_unix_seconds=NOW, random_bytes=random_bytes)
    token = issue_invite(
        authority,
        InviteOptions(rack=RackId("r1"), ttl_seconds=60, name_prefix=NamePrefix(prefix)),
        seeds=(),
        now_unix_seconds=NOW,
        random_bytes=random_bytes,
    )
    invite = open_invite(token)
    return [
        join(invite, NodeName(name), now_unix_seconds=NOW + at, random_bytes=random_bytes)
        for at, name in enumerate(names)
    ]


def test_lookalike_certificate_with_bad_issuer_signature_is_rejected() -> None:
    first, second = nodes_of_one_invite("gpu-1", "gpu-2")
    validate = make_chain_validator(first)
    validate(chain_of(first))
    data = second.chain[0].der

    judged = validate(Chain(node_der=data[:-1] + b"\x00", issuer_der=second.chain[1].der))

    assert isinstance(judged, ValidationFailure)
    assert judged.rule is ValidationRule.SIGNATURE
