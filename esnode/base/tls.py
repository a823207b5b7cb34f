"""Loads trusted certificates safely in threads that may be abandoned.

OpenSSL frees its state at exit, which crashes a thread that is still loading certificates.
"""

import atexit
import ssl
import threading

EXIT_WAIT_SECONDS = 5.0

_changed = threading.Condition()
_exiting = threading.Event()
_loading: set[int] = set()


def client_context(ca_path: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts `ca_path`, or else the system's CAs. Raises `OSError`."""
    with _changed:
        if _exiting.is_set() and threading.current_thread().daemon:
            raise SystemExit
        _loading.add(threading.get_ident())
    try:
        return ssl.create_default_context(cafile=ca_path)
    finally:
        with _changed:
            _loading.remove(threading.get_ident())
            _changed.notify_all()


@atexit.register
def _wait_for_loading() -> None:
    with _changed:
        _exiting.set()
        _changed.wait_for(lambda: not _loading, EXIT_WAIT_SECONDS)
