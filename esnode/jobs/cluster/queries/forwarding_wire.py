"""The wire format of a job request that one node forwards to another, and its operator signature.

The command line builds and signs a request; agents relay its bytes unchanged. The signature covers
the relaying node, the target node, the path, the body, the time and a nonce.
"""

from collections.abc import Container
from typing import Annotated, Literal

import msgspec

from cluster.base.errors import Malformed, PeerFault
from cluster.base.signatures import Purpose
from cluster.identity.chains import TrustedAuthority, validate_operator
from cluster.identity.enrolment import OperatorKeys
from cluster.identity.keyring import Ed25519Verifier, read_certificate
from cluster.identity.refusals import ValidationFailure
from cluster.identity.validity import IN_FORCE, validity_at

VALID_SECONDS = 120.0
"""A signed request is accepted this long before and after its time stamp."""


class JobRequest(msgspec.Struct, frozen=True, kw_only=True):
    """An HTTP request for the job API of another node: a POST if it has a body, else a GET."""

    version: Literal[1] = 1
    via: str
    """The id of the node that relays the request."""
    to: str
    path: Annotated[str, msgspec.Meta(max_length=512)]
    body: Annotated[str, msgspec.Meta(max_length=8192)] | None = None
    at_unix_seconds: float
    nonce: str


class Envelope(msgspec.Struct, frozen=True, kw_only=True):
    """An encoded `JobRequest` with the caller's credentials."""

    request: Annotated[bytes, msgspec.Meta(max_length=32 * 1024)]
    certificate: Annotated[bytes, msgspec.Meta(max_length=4096)] = b""
    signature: Annotated[bytes, msgspec.Meta(max_length=64)] = b""
    uid: int = -1
    """The caller on the relaying node; that node's agent sets it from the socket's credentials."""
    user: Annotated[str, msgspec.Meta(max_length=256)] = ""


class Reply(msgspec.Struct, frozen=True, kw_only=True):
    """The HTTP response to a `JobRequest`."""

    status: Annotated[int, msgspec.Meta(ge=200, le=599)]
    body: bytes


def seal(request: JobRequest, operator: OperatorKeys | None) -> Envelope:
    """Encode a request, and sign it if the caller has an operator key."""
    payload = msgspec.json.encode(request)
    if operator is None:
        return Envelope(request=payload)
    return Envelope(
        request=payload,
        certificate=operator.certificate.der,
        signature=operator.signer.sign(Purpose.JOB_REQUEST.wrap(payload)),
    )


def unseal(envelope: Envelope) -> JobRequest:
    """Decode an envelope's request, without checking credentials.

    Raises:
        Malformed: the envelope holds no forwarded request.
    """
    try:
        return msgspec.json.decode(envelope.request, type=JobRequest)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise Malformed(f"invalid forwarded request: {error}") from None


def verify_operator(
    envelope: Envelope,
    request: JobRequest,
    authority: TrustedAuthority,
    revoked_serials: Container[int],
    now_unix_seconds: float,
) -> str:
    """Return the name of the operator who signed a request.

    Raises:
        PeerFault: the signature is not that of a current operator of this cluster.
    """
    verifier = Ed25519Verifier()
    operator = validate_operator(
        read_certificate(envelope.certificate), authority, verifier, allow_restricted=True
    )
    if isinstance(operator, ValidationFailure):
        raise PeerFault("the key is not an operator key of this cluster")
    if not verifier.verify(
        public_key=operator.public_key,
        signature=envelope.signature,
        message=Purpose.JOB_REQUEST.wrap(envelope.request),
    ):
        raise PeerFault("the operator's signature is invalid")
    if not operator.permissions.operates_cluster:
        raise PeerFault(f"the key has {operator.permissions.describe()}")
    if operator.serial in revoked_serials:
        raise PeerFault("the operator's certificate is revoked")
    if validity_at(operator.window, int(now_unix_seconds)) not in IN_FORCE:
        raise PeerFault("the operator's certificate has expired or is not valid yet")
    if abs(now_unix_seconds - request.at_unix_seconds) > VALID_SECONDS:
        raise PeerFault(f"the request's time is over {VALID_SECONDS:g} s off; check the clocks")
    return operator.name
