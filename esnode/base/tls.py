"""Builds the TLS context for every server outside the cluster, such as a meter or a webhook.

Threads that call this may be abandoned. OpenSSL frees its state at exit, which crashes a thread
that is still loading certificates, so the exit waits for them.
"""

import atexit
import ssl
import threading
from collections.abc import Callable

EXIT_WAIT_SECONDS = 5.0

_changed = threading.Condition()
_exiting = threading.Event()
_loading: set[int] = set()


def client_context(ca_path: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts `ca_path`, or else the system's CAs. Raises `OSError`."""
    return load_context(lambda: ssl.create_default_context(cafile=ca_path))


def load_context(create: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
    """Call `create`, which loads the trusted CAs, and make its context verify as curl does."""
    with _changed:
        if _exiting.is_set() and threading.current_thread().daemon:
            raise SystemExit
        _loading.add(threading.get_ident())
    try:
        context = create()
    finally:
        with _changed:
            _loading.remove(threading.get_ident())
            _changed.notify_all()
    # Python's strict check refuses a CA from `openssl req -x509`, which has no key usage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Trust an intermediate CA without its root, and a device's own certificate.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def why_untrusted(error: BaseException) -> str:
    """Return why a certificate was refused, if that caused the error; else empty."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLCertVerificationError):
        cause = cause.__cause__ or cause.__context__
    return "" if cause is None else f"its certificate is not trusted ({cause.verify_message})"


@atexit.register
def _wait_for_loading() -> None:
    with _changed:
        _exiting.set()
        _changed.wait_for(lambda: not _loading, EXIT_WAIT_SECONDS)
