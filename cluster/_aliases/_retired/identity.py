"""Names of release 0.1.0 whose implementation is gone. Reached only through `cluster._aliases`."""

from cluster.base.signatures import Verifier
from cluster.identity.certificates import ParsedCertificate
from cluster.identity.chains import NodeIdentity


class Likeness:
    """A cache of validated certificates. On a miss, callers validate the chain in full."""

    def __init__(self, verifier: Verifier) -> None:
        self._validated: dict[tuple[bytes, bytes], NodeIdentity] = {}

    def judge(self, node_der: bytes, issuer_der: bytes) -> NodeIdentity | None:
        """Return the identity recorded for exactly this chain, or None."""
        return self._validated.get((node_der, issuer_der))

    def keep(
        self, node: ParsedCertificate, issuer: ParsedCertificate, identity: NodeIdentity
    ) -> None:
        """Record the result of a full validation."""
        if len(self._validated) >= 256:
            self._validated.clear()
        self._validated[node.der, issuer.der] = identity
