"""A certificate issued by a node with a wrong clock may not be valid at present.

It must not replace a node's current certificate.
"""

from types import SimpleNamespace

import pytest

from cluster.base.codec import encode_document
from cluster.base.errors import PeerFault
from cluster.identity.enrolment import delegate_issuer
from esnode.federation import renewal
from tests.support.builders.identities import DAY, NOW, Lab


async def test_certificate_that_is_not_in_force_replaces_nothing(tmp_path, monkeypatch):
    lab = Lab()
    node = lab.join(lab.invite(lifetime_days=30), "gpu-1")
    identity, random_bytes = node.identity, lab.random_bytes
    issuer = delegate_issuer(
        lab.keys, (identity.rack,), roles=identity.roles, now_unix_seconds=NOW + 20 * DAY,
        random_bytes=random_bytes,
    )  # fmt: skip
    issued = renewal.renew_by_issuer(
        issuer, identity, node.authority, now_unix_seconds=NOW + 20 * DAY, random_bytes=random_bytes
    )

    async def ask(*_):
        return (encode_document((issued.der, issuer.certificate.der)),)

    peer = SimpleNamespace(name="gpu-2", rack=identity.rack, is_live=True, address="a:1")
    view = SimpleNamespace(gossip=SimpleNamespace(members=[peer]))
    host = SimpleNamespace(keys=node, ask=ask, view=lambda: view)
    monkeypatch.setattr(renewal, "unix_seconds", lambda: NOW)

    with pytest.raises(PeerFault, match="check both clocks"):
        await renewal.CertificateRenewer(
            SimpleNamespace(running=lambda: host), tmp_path
        ).by_member()
    assert not list(tmp_path.iterdir())
