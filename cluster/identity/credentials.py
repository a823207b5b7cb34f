"""Saves, loads and validates operator and node credentials.

Credentials are private keys and certificates, as PEM files in one private directory. The
*authority* is the cluster's CA. A *delegated issuer* is a node that may renew other nodes'
certificates, and *seeds* are the addresses through which a node finds its cluster.

A failed write, or a missing, corrupt, mismatched or non-private file, raises `CredentialsError`.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

from cluster.base.errors import Malformed
from cluster.base.files import (
    AUTHORITY_CERTIFICATE,
    AUTHORITY_KEY,
    ISSUER_CERTIFICATE,
    ISSUER_KEY,
    NODE_CHAIN,
    NODE_KEY,
    OPERATOR_CERTIFICATE,
    OPERATOR_KEY,
    SEEDS,
    CredentialsError,
    check_folder,
    create_folder,
    read_file,
    read_optional_file,
    replace_file,
)
from cluster.base.structs import dataclass
from cluster.identity.certificates import ParsedCertificate
from cluster.identity.chains import (
    TrustedAuthority,
    validate_authority,
    validate_issuer,
    validate_node,
    validate_operator,
)
from cluster.identity.enrolment import AuthorityKeys, IssuerKeys, NodeKeys, OperatorKeys
from cluster.identity.extensions import CertificateKind
from cluster.identity.keyring import (
    Ed25519Signer,
    Ed25519Verifier,
    read_certificates_pem,
    write_certificates_pem,
)
from cluster.identity.refusals import ValidationFailure
from cluster.identity.tokens import parse_seed

_VERIFIER = Ed25519Verifier()
_PRIVATE_KEY = b"-----BEGIN PRIVATE KEY-----"
_INVALID_ISSUER = "invalid issuer credentials; expected the output of `esnode cluster issuer make`"


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorCredentials:
    """An operator's credentials for one cluster. A key stored offline is None."""

    authority: TrustedAuthority
    authority_keys: AuthorityKeys | None
    operator_keys: OperatorKeys | None


def save_operator(folder: Path, authority: AuthorityKeys, operator: OperatorKeys) -> None:
    """Save a new cluster's CA and operator credentials. Fails if they already exist."""
    create_folder(
        folder,
        {
            AUTHORITY_KEY: authority.signer.to_pem(),
            AUTHORITY_CERTIFICATE: write_certificates_pem(authority.authority.certificate),
            OPERATOR_KEY: operator.signer.to_pem(),
            OPERATOR_CERTIFICATE: write_certificates_pem(operator.certificate),
        },
    )


def load_operator(folder: Path) -> OperatorCredentials:
    """Load the CA certificate and whichever private keys are present."""
    check_folder(folder)
    authority = _load_authority(folder)
    authority_signer = _load_optional_key(folder / AUTHORITY_KEY)
    authority_keys = None
    if authority_signer is not None:
        _check_pair(folder / AUTHORITY_KEY, authority_signer, authority.certificate)
        authority_keys = AuthorityKeys(authority=authority, signer=authority_signer)
    operator_signer = _load_optional_key(folder / OPERATOR_KEY)
    operator = None
    if operator_signer is not None:
        operator = _load_operator_keys(folder, authority, operator_signer)
    return OperatorCredentials(
        authority=authority,
        authority_keys=authority_keys,
        operator_keys=operator,
    )


def save_node(folder: Path, node: NodeKeys) -> None:
    """Save a new node's credentials. Fails if they already exist."""
    create_folder(
        folder,
        {
            NODE_KEY: node.signer.to_pem(),
            NODE_CHAIN: write_certificates_pem(*node.chain),
            AUTHORITY_CERTIFICATE: write_certificates_pem(node.authority.certificate),
            SEEDS: _format_seeds(node.seeds),
        },
    )


def save_renewal(folder: Path, node: NodeKeys) -> None:
    """Replace the node's certificate chain and seeds. Fails if the stored key differs."""
    check_folder(folder)
    stored_signer = _load_key(folder / NODE_KEY)
    if stored_signer.public_key != node.signer.public_key:
        raise CredentialsError(f"{folder / NODE_KEY}: is not the key of the renewed certificate")
    if node.seeds != load_seeds(folder):
        replace_file(folder / SEEDS, _format_seeds(node.seeds))
    replace_file(folder / NODE_CHAIN, write_certificates_pem(*node.chain))


def load_node(folder: Path) -> NodeKeys:
    """Load and validate the node's credentials."""
    check_folder(folder)
    authority = _load_authority(folder)
    path = folder / NODE_CHAIN
    chain = _parse(path, read_certificates_pem)
    identity = _accept(path, validate_node(chain, authority, _VERIFIER))
    signer = _load_key(folder / NODE_KEY)
    _check_pair(folder / NODE_KEY, signer, chain[0])
    return NodeKeys(
        authority=authority,
        identity=identity,
        chain=chain,
        signer=signer,
        seeds=load_seeds(folder),
    )


def serialize_issuer(issuer: IssuerKeys) -> bytes:
    """Serialize a delegated issuer's certificate and private key as PEM. The result is secret."""
    return write_certificates_pem(issuer.certificate) + issuer.signer.to_pem()


def save_issuer(folder: Path, text: bytes) -> IssuerKeys:
    """Install delegated issuer credentials on a node.

    Raises:
        Malformed: the credentials are invalid or belong to another cluster.
    """
    issuer = _read_issuer(text, _load_authority(folder))
    replace_file(folder / ISSUER_KEY, issuer.signer.to_pem())
    replace_file(folder / ISSUER_CERTIFICATE, write_certificates_pem(issuer.certificate))
    return issuer


def load_issuer(folder: Path) -> IssuerKeys | None:
    """Load the node's delegated issuer credentials, if any."""
    certificate = read_optional_file(folder / ISSUER_CERTIFICATE)
    key = read_optional_file(folder / ISSUER_KEY)
    if certificate is None or key is None:
        return None
    try:
        return _read_issuer(certificate + key, _load_authority(folder))
    except Malformed as error:
        raise CredentialsError(f"{folder / ISSUER_CERTIFICATE}: {error}") from None


def _read_issuer(text: bytes, authority: TrustedAuthority) -> IssuerKeys:
    try:
        certificates = read_certificates_pem(text)
        signer = Ed25519Signer.from_pem(text[text.find(_PRIVATE_KEY) :])
    except Malformed:
        raise Malformed(_INVALID_ISSUER) from None
    rights = validate_issuer(certificates[0], authority, _VERIFIER)
    if isinstance(rights, ValidationFailure):
        raise Malformed(rights.line)
    if rights.kind is not CertificateKind.ISSUER or signer.public_key != certificates[0].public_key:
        raise Malformed(_INVALID_ISSUER)
    return IssuerKeys(rights=rights, certificate=certificates[0], signer=signer)


def _load_authority(folder: Path) -> TrustedAuthority:
    path = folder / AUTHORITY_CERTIFICATE
    return _accept(path, validate_authority(_load_certificate(path), _VERIFIER))


def _load_operator_keys(
    folder: Path, authority: TrustedAuthority, signer: Ed25519Signer
) -> OperatorKeys:
    path = folder / OPERATOR_CERTIFICATE
    certificate = _load_certificate(path)
    operator = _accept(
        path, validate_operator(certificate, authority, _VERIFIER, allow_restricted=True)
    )
    _check_pair(folder / OPERATOR_KEY, signer, certificate)
    return OperatorKeys(operator=operator, certificate=certificate, signer=signer)


def _load_certificate(path: Path) -> ParsedCertificate:
    certificates = _parse(path, read_certificates_pem)
    if len(certificates) != 1:
        raise CredentialsError(f"{path}: contains {len(certificates)} certificates, expected one")
    return certificates[0]


def _load_key(path: Path) -> Ed25519Signer:
    return _parse(path, Ed25519Signer.from_pem)


def _load_optional_key(path: Path) -> Ed25519Signer | None:
    return None if read_optional_file(path) is None else _load_key(path)


def _check_pair(path: Path, signer: Ed25519Signer, certificate: ParsedCertificate) -> None:
    if signer.public_key != certificate.public_key:
        raise CredentialsError(f"{path}: does not match its certificate")


def load_seeds(folder: Path) -> tuple[str, ...]:
    """Load the optional seeds; without them a node still contacts previously known peers."""
    if read_optional_file(folder / SEEDS) is None:
        return ()
    return _parse(folder / SEEDS, _parse_seeds)


def _format_seeds(seeds: Iterable[str]) -> bytes:
    return "".join(f"{seed}\n" for seed in ("# HOST:PORT", *seeds)).encode()


def _parse_seeds(content: bytes) -> tuple[str, ...]:
    try:
        lines = content.decode().splitlines()
    except UnicodeDecodeError:
        raise Malformed("not a list of addresses") from None
    stripped = [line.strip() for line in lines]
    return tuple(parse_seed(line) for line in stripped if line and not line.startswith("#"))


def _parse[Parsed](path: Path, parse: Callable[[bytes], Parsed]) -> Parsed:
    content = read_file(path)
    try:
        return parse(content)
    except Malformed as error:
        raise CredentialsError(f"{path}: {error}; restore it from a backup") from None


def _accept[Parsed](path: Path, result: Parsed | ValidationFailure) -> Parsed:
    if isinstance(result, ValidationFailure):
        raise CredentialsError(f"{path}: {result.line}")
    return result
