"""Reasons for rejecting a certificate, invite, admission or operator record."""

from enum import StrEnum

from cluster.base.structs import dataclass


class ValidationRule(StrEnum):
    """The violated rule. Values appear in metrics and logs and must never be reused."""

    # X.509 path validation (RFC 5280, section 6).
    VERSION = "version"
    KEY_ALGORITHM = "key-algorithm"
    SIGNATURE_ALGORITHM = "signature-algorithm"
    SIGNATURE = "signature"
    ISSUER_NAME = "issuer-name"
    KEY_IDENTIFIER = "key-identifier"
    CA_FLAG = "ca-flag"
    PATH_LENGTH = "path-length"
    KEY_USAGE = "key-usage"
    NAME_CONSTRAINT = "name-constraint"
    UNSUPPORTED_CONSTRAINT = "unsupported-constraint"
    UNKNOWN_CRITICAL_EXTENSION = "unknown-critical-extension"
    CHAIN_LENGTH = "chain-length"

    # Cluster certificate profile.
    FOREIGN_AUTHORITY = "foreign-authority"
    PROFILE = "profile"
    KIND = "kind"
    TERMS = "terms"
    NAME = "name"
    RACK = "rack"
    NAME_PREFIX = "name-prefix"
    ROLES = "roles"
    LIFETIME = "lifetime"

    # Membership.
    REVOKED = "revoked"
    REMOVED = "removed"
    FOREIGN_CLUSTER = "foreign-cluster"
    OTHER_SUBJECT = "other-subject"
    ADMISSION_ENDED = "admission-ended"
    USES_SPENT = "uses-spent"
    AWAITS_APPROVAL = "awaits-approval"
    NOT_ADMITTED = "not-admitted"
    UNKNOWN_ADMITTER = "unknown-admitter"
    SELF_ADMISSION = "self-admission"

    # Operator records.
    UNKNOWN_OPERATOR = "unknown-operator"
    REVOKED_OPERATOR = "revoked-operator"
    AUTHORITY_ONLY = "authority-only"
    CHAIN_ORDER = "chain-order"


@dataclass(frozen=True, slots=True, kw_only=True)
class ValidationFailure:
    """A validation failure: the violated rule and a one-line message."""

    rule: ValidationRule
    line: str
