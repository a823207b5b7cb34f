"""The interface of a protocol client, and the helpers that clients share.

A *meter* is an external device, such as a PDU or a BMC, that is polled over the network. A *point*
is one value on it: `PointSpec` says where to find the value, and `Point` is the result.
"""

import math
import os
import re
import ssl
import sysconfig
from typing import Protocol

from cluster.power.meter import MeterState
from esnode.base.inputs.errors import BadDocument
from esnode.base.inputs.files import read_file
from esnode.base.tls import client_context
from esnode.drivers.meters.spec import PointSpec, Secret, TlsOptions
from esnode.model.readings.meters import Point

SECRET_BYTES_MAX = 4096
NOT_AVAILABLE = "the device reports no value"
_DATE_ERRORS = (9, 10)
"""OpenSSL's codes for a certificate that is not yet valid, and for one that has expired."""
_OLDER_CIPHERS = ("ECDHE+AES+SHA1", "kRSA+AESGCM", "kRSA+AES+SHA256", "kRSA+AES+SHA1")
"""TLS 1.2 ciphers that OpenSSL accepts by default, but Python does not."""
_CIPHERS_FROM_SYSTEM = 2
"""`PY_SSL_DEFAULT_CIPHERS` of a Python that leaves the cipher list to OpenSSL's configuration."""


class MeterError(Exception):
    """A poll failed. The message is public, so it must never contain a secret."""

    def __init__(self, state: MeterState, message: str) -> None:
        super().__init__(message)
        self.state = state


class Client(Protocol):
    """A blocking client of one device. It connects on demand, also after `close`."""

    def read(self) -> list[Point]:
        """Return the current values, or raise `MeterError` or `OSError`."""
        ...

    def close(self) -> None:
        """Close the connection, if any."""
        ...


def number_of(raw: object) -> float | None:
    """Convert a number or numeric text; None for anything else, NaN and infinity."""
    try:
        number = float(raw) if isinstance(raw, int | float | str | bytes) else math.nan
    except ValueError, OverflowError:
        return None
    return number if math.isfinite(number) else None


def make_point(spec: PointSpec, raw: object, reason: str = NOT_AVAILABLE) -> Point:
    """Scale a raw value. `reason` applies if the value is not a number."""
    is_boolean_power = isinstance(raw, bool) and spec.sensor_type == "power"
    number = None if is_boolean_power else number_of(raw)
    value = None if number is None else number_of(number * spec.scale)
    return Point(
        name=spec.address,
        sensor_type=spec.sensor_type,
        unit=spec.unit,
        value=value,
        reason=reason if value is None else "",
    )


def lookup(document: object, *path: str) -> object:
    """Follow keys and array indices through decoded JSON; None if the path does not exist."""
    for step in path:
        if isinstance(document, list):
            document = {str(index): item for index, item in enumerate(document)}
        document = document.get(step) if isinstance(document, dict) else None
    return document


def reveal(secret: Secret | None) -> str:
    """Return a secret's text from the table, a file or a ``${VARIABLE}``; empty if not set."""
    if secret is None:
        return ""
    if secret.is_file:
        try:
            text = read_file(os.path.expandvars(secret.text), SECRET_BYTES_MAX, streams=False)
        except BadDocument as error:
            raise MeterError(MeterState.MISCONFIGURED, f"{secret.key}: {error}") from None
        text = text.rstrip("\r\n")
    elif variable := re.fullmatch(r"\$\{(\w+)\}", secret.text):
        text = os.environ.get(variable[1], "")
    else:
        text = secret.text
    if not text:
        cause = "the file is empty" if secret.is_file else "the variable is unset or empty"
        raise MeterError(MeterState.MISCONFIGURED, f"{secret.key}: {cause}")
    return text


def tls_context(options: TlsOptions) -> ssl.SSLContext:
    """Load the configured certificates."""
    key = "ca_cert_path"
    try:
        context = client_context(options.ca_cert_path)
        key = "client_cert_path or client_key_path"
        if options.client_cert_path:
            # Without a password, OpenSSL would prompt for one on the terminal.
            context.load_cert_chain(options.client_cert_path, options.client_key_path, "")
    except OSError as error:
        cause = "not an unencrypted PEM file" if isinstance(error, ssl.SSLError) else error.strerror
        raise MeterError(MeterState.MISCONFIGURED, f"{key}: {cause}") from None
    context.check_hostname = options.verify_tls and options.verify_hostname
    if not options.verify_tls:
        context.verify_mode = ssl.CERT_NONE
    _allow_older_ciphers(context)
    return context


def _allow_older_ciphers(context: ssl.SSLContext) -> None:
    """Offer, after all others, the only ciphers that some BMCs and PDUs have.

    A distribution's Python follows the system's cryptographic policy, which must stay in force.
    """
    if sysconfig.get_config_var("PY_SSL_DEFAULT_CIPHERS") != _CIPHERS_FROM_SYSTEM:
        preferred = [cipher["name"] for cipher in context.get_ciphers()]
        context.set_ciphers(":".join((*preferred, *_OLDER_CIPHERS)))


def connection_error(error: BaseException) -> MeterError:
    """Describe a network error by its cause. A library's own text could quote the request."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in _DATE_ERRORS:
        return MeterError(
            MeterState.MISCONFIGURED,
            f"the TLS certificate is not valid now ({cause.verify_message}); renew it on the "
            "device, or check this node's clock",
        )
    if isinstance(cause, ssl.SSLCertVerificationError):
        return MeterError(
            MeterState.MISCONFIGURED,
            f"the TLS certificate is not trusted ({cause.verify_message}); set ca_cert_path, and "
            "verify_hostname = false if the certificate has another name",
        )
    if isinstance(cause, ssl.SSLError):
        detail = getattr(cause, "reason", None) or "connection closed"
        return MeterError(
            MeterState.UNREACHABLE,
            f"TLS failed ({detail}); check that the port uses TLS 1.2 or later with a cipher that "
            "this system allows, and any client certificate",
        )
    detail = cause.strerror if cause is not None and cause.strerror else "no valid response"
    return MeterError(MeterState.UNREACHABLE, f"{detail}; check the target and the network")
