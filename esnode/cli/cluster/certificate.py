"""`esnode cluster show-certificate`: read a certificate from disk, without an agent."""

import json
from typing import TYPE_CHECKING, Any

import click

from cluster.base.structs import dataclass
from esnode.cli.shared.context import EXIT_USAGE, fail
from esnode.cli.shared.options import (
    as_owner_of,
    exits_on_error,
    identity_folder,
    load_operator_folder,
    now_unix_seconds,
    state_folder,
    with_operator_folder,
)
from esnode.cli.shared.text import echo
from esnode.sdk.cluster.enrolment import chain_pem, load_identity
from esnode.views.text.cluster_text import utc_time
from esnode.views.text.text import labelled

if TYPE_CHECKING:
    from cluster.identity.certificates import ParsedCertificate

_DAY_SECONDS = 86_400


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateView:
    """A certificate chain and the fields to display."""

    kind: str
    path: str
    facts: tuple[tuple[str, str], ...]
    chain: tuple[ParsedCertificate, ...]


@click.command("show-certificate")
@click.option(
    "--node", "which", flag_value="node", default="node", help="Node certificate (default)."
)
@click.option("--authority", "which", flag_value="authority", help="Cluster root certificate.")
@click.option("--operator", "which", flag_value="operator", help="Operator certificate.")
@click.option("--pem", is_flag=True, help="Print the certificate in PEM format.")
@click.option("--json", "as_json", is_flag=True, help="As JSON (esnode.certificate/1).")
@with_operator_folder
@click.pass_context
@exits_on_error
def show_certificate(
    ctx: click.Context,
    which: str,
    pem: bool,
    as_json: bool,
    operator_dir: str | None,
    cluster_name: str | None,
) -> None:
    """Show a node, operator or authority certificate.

    \b
    esnode cluster show-certificate
    esnode cluster show-certificate --operator --cluster lab
    esnode cluster show-certificate --pem | openssl x509 -noout -text
    """
    is_node = which == "node"
    view = _node(ctx) if is_node else _of_operator(which, operator_dir, cluster_name)
    if pem:
        echo(chain_pem(view.chain), nl=False)
        return
    certificate = view.chain[0]
    window = certificate.window
    if as_json:
        document: dict[str, Any] = {
            "schema": "esnode.certificate/1",
            "kind": view.kind,
            **{name.replace(" ", "_"): value for name, value in view.facts},
            "serial": f"{certificate.serial:x}",
            "begins_at": utc_time(window.begin_unix_seconds),
            "ends_at": utc_time(window.end_unix_seconds),
            "validity": _validity(certificate),
            "path": view.path,
        }
        echo(json.dumps(document, indent=2))
        return
    rows = [
        ("certificate", f"of the {view.kind}, {view.path}"),
        *view.facts,
        ("serial", f"{certificate.serial:x}"),
        ("valid from", utc_time(window.begin_unix_seconds)),
        ("expires", _expiry_text(certificate)),
    ]
    echo(labelled(rows))


def _node(ctx: click.Context) -> CertificateView:
    from cluster.base.files import NODE_CHAIN, is_present

    folder = identity_folder(ctx)
    with as_owner_of(state_folder(ctx)):
        try:
            is_member = is_present(folder)
        except OSError as error:
            fail(f"cannot read {folder}: {error.strerror}; run as root", code=EXIT_USAGE)
        if not is_member:
            fail("this machine is not in a cluster; run `esnode cluster join`", code=EXIT_USAGE)
        node = load_identity(folder)
    identity = node.identity
    facts = (
        ("name", str(identity.name)),
        ("id", str(identity.node_id)),
        ("rack", str(identity.rack)),
        ("roles", ",".join(identity.roles) or "none"),
        ("cluster", f"{node.authority.name} {node.authority.cluster_id}"),
        ("issuer", f"{identity.rights.kind} {identity.rights.serial:x}"),
    )
    return CertificateView(
        kind="node", path=str(folder / NODE_CHAIN), facts=facts, chain=node.chain
    )


def _of_operator(which: str, operator_dir: str | None, cluster_name: str | None) -> CertificateView:
    from cluster.base.files import AUTHORITY_CERTIFICATE, OPERATOR_CERTIFICATE

    path, credentials = load_operator_folder(operator_dir, cluster_name)
    authority = credentials.authority
    cluster = f"{authority.name} {authority.cluster_id}"
    if which == "authority":
        has_key = "here" if credentials.authority_keys else "not here (offline)"
        return CertificateView(
            kind="authority",
            path=str(path / AUTHORITY_CERTIFICATE),
            facts=(("cluster", cluster), ("key", has_key)),
            chain=(authority.certificate,),
        )
    keys = credentials.operator_keys
    if keys is None:
        fail(f"{path}: operator.key is missing", code=EXIT_USAGE)
    return CertificateView(
        kind="operator",
        path=str(path / OPERATOR_CERTIFICATE),
        facts=(
            ("name", str(keys.operator.name)),
            ("id", str(keys.operator.operator_id)),
            ("cluster", cluster),
        ),
        chain=(keys.certificate,),
    )


def _validity(certificate: ParsedCertificate) -> str:
    from cluster.identity.validity import validity_at

    return str(validity_at(certificate.window, now_unix_seconds()))


def _expiry_text(certificate: ParsedCertificate) -> str:
    seconds = certificate.window.end_unix_seconds - now_unix_seconds()
    days = abs(seconds) // _DAY_SECONDS
    when = f"in {days} days" if seconds >= 0 else f"{days} days ago"
    return f"{utc_time(certificate.window.end_unix_seconds)}, {when} ({_validity(certificate)})"
