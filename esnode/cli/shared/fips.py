"""Refuses cluster membership on a Python whose FIPS mode forbids the cluster protocol's hash."""

import hashlib
import os

import click

from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.remote import is_remote
from esnode.config import Config
from esnode.config.load import state_directory


def require_cluster_hash(ctx: click.Context) -> None:
    """Exit with an error unless BLAKE2b, which all members must use alike, is available."""
    if not _has_cluster_hash() and not is_remote(ctx):
        fail(
            "this Python forbids BLAKE2b, as in FIPS mode, and a cluster member needs that hash. "
            "Install esnode's rpm, which has its own Python; its cryptography is not "
            "FIPS-validated",
            code=EXIT_USAGE,
        )


def require_cluster_hash_of_member(ctx: click.Context, config: Config) -> None:
    """Like `require_cluster_hash`, but an agent outside a cluster may start without it."""
    if _has_cluster_hash():
        return
    from esnode.sdk.cluster.enrolment import is_current_member

    if is_current_member(state_directory(config, os.environ)):
        require_cluster_hash(ctx)


def _has_cluster_hash() -> bool:
    try:
        hashlib.blake2b(digest_size=8)
    except TypeError, ValueError:  # RHEL's Python replaces the function with OpenSSL's
        return False
    return True
