"""A private CA as most tutorials make one, with the `openssl` program.

Such a CA has no key usage extension, so OpenSSL's strict check refuses it. curl accepts it.
"""

import ssl
import subprocess
from pathlib import Path

from tests.support.harness.third_party.peer_processes import find_program

_NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


class HomeMadeCa:
    """Keeps its files in a new folder."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self._folder = folder
        self.path = str(folder / "ca.pem")
        self._openssl(f"req -x509 {_NEW_KEY} -subj /CN=site-ca -keyout ca.key -out ca.pem")

    def issue(self, address: str = "127.0.0.1") -> str:
        """Return the path of a file that has a certificate for this address, and its key."""
        (self._folder / "names").write_text(f"subjectAltName=IP:{address}\n")
        key = self._openssl(f"req -new {_NEW_KEY} -subj /CN=device -keyout - -out request.pem")
        certificate = self._openssl(
            "x509 -req -in request.pem -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names"
        )
        path = self._folder / f"{address}.pem"
        path.write_text(key + certificate)
        return str(path)

    def server_context(self, address: str = "127.0.0.1") -> ssl.SSLContext:
        """Return the context of a server that has a certificate for this address."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.issue(address))
        return context

    def _openssl(self, arguments: str) -> str:
        command = [find_program("openssl"), *arguments.split()]
        return subprocess.run(
            command, cwd=self._folder, check=True, capture_output=True, text=True
        ).stdout
