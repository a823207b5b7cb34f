"""The HTTPS certificate, reloaded when its files change."""

import os
import ssl

import structlog
import trio

from esnode.base.thread_pools import thread_pool

log = structlog.get_logger("esnode.server")

POLL_SECONDS = 60.0


class TlsUnusable(Exception):
    """The certificate or its key cannot be loaded."""


class Certificate:
    """A certificate chain and private key on disk."""

    def __init__(
        self, chain_path: str, key_path: str | None, *, look_seconds: float = POLL_SECONDS
    ) -> None:
        """Load the files.

        Raises:
            TlsUnusable: a file is missing or invalid.
        """
        self._paths = (chain_path, key_path or chain_path)
        self._poll_seconds = look_seconds
        self._loaded_versions = self._file_versions()
        self.context = self._load()
        """Used for new connections; open connections keep their context."""

    async def keep_fresh(self) -> None:
        """Reload changed files until cancelled, warning once per invalid version."""
        while True:
            await trio.sleep(self._poll_seconds)
            versions = await trio.to_thread.run_sync(
                self._file_versions, abandon_on_cancel=True, limiter=thread_pool(__name__)
            )
            if versions == self._loaded_versions:
                continue
            self._loaded_versions = versions
            try:
                self.context = await trio.to_thread.run_sync(
                    self._load, abandon_on_cancel=True, limiter=thread_pool(__name__)
                )
            except TlsUnusable as error:
                # Also happens when only one of the two files has been replaced so far.
                log.warning("certificate_unusable", detail=f"{error}; the old one stays in use")
            else:
                log.info("certificate_renewed", path=self._paths[0])

    def _file_versions(self) -> tuple[tuple[int, int] | None, ...]:
        return tuple(map(_file_version, self._paths))

    def _load(self) -> ssl.SSLContext:
        try:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.minimum_version = ssl.TLSVersion.TLSv1_2
            context.load_cert_chain(*self._paths)
            context.set_alpn_protocols(["http/1.1"])
        except OSError as error:  # includes ssl.SSLError
            raise TlsUnusable(error.strerror or str(error)) from None
        return context


def _file_version(path: str) -> tuple[int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns
