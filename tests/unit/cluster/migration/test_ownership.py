"""The token that says which node owns a job is rejected if a field is out of range."""

import pytest

from cluster.base.errors import Malformed
from cluster.base.ids import NodeId
from cluster.identity.keyring import Ed25519Signer
from cluster.migration.ownership import (
    DECISION_CHARACTERS_MAX,
    EPOCH_MAX,
    JOB_CHARACTERS_MAX,
    OwnershipToken,
    digest_of,
    read_ownership_token,
    sign_ownership_token,
)

SIGNER = Ed25519Signer.generate(lambda size: bytes([7]) * size)


def signed(*, job="job1", epoch=2, decision="d", data_digest=b"", destination=bytes(16)):
    token = OwnershipToken(
        job=job,
        epoch=epoch,
        source=NodeId.of_public_key(SIGNER.public_key),
        destination=destination,
        decision=decision,
        work_digest=digest_of(b"work"),
        data_digest=data_digest,
    )
    return sign_ownership_token(token, SIGNER)


@pytest.mark.parametrize(
    "fields",
    [
        {"job": "j" * JOB_CHARACTERS_MAX},
        {"job": "j"},
        {"epoch": 1},
        {"epoch": EPOCH_MAX},
        {"decision": "d" * DECISION_CHARACTERS_MAX},
        {"data_digest": b""},
        {"data_digest": bytes(32)},
    ],
)
def test_token_at_a_bound_is_read_back(fields):
    token = signed(**fields)

    assert read_ownership_token(token.encoded) == token


@pytest.mark.parametrize(
    "fields",
    [
        {"job": ""},
        {"job": "j" * (JOB_CHARACTERS_MAX + 1)},
        {"job": "../job"},
        {"job": "jöb"},
        {"destination": bytes(15)},
        {"epoch": 0},
        {"epoch": EPOCH_MAX + 1},
        {"decision": "d" * (DECISION_CHARACTERS_MAX + 1)},
        {"decision": "two\nlines"},
        {"data_digest": bytes(31)},
    ],
)
def test_token_beyond_a_bound_is_rejected(fields):
    with pytest.raises(Malformed):
        read_ownership_token(signed(**fields).encoded)
