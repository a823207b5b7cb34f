"""HTTPS with certificates that are renewed while the agent runs."""

import ssl
from pathlib import Path

import pytest
import structlog
import trio
import trustme

from esnode.agent.api.certificate import Certificate
from esnode.agent.api.server import Server
from tests.support.fakes.http_servers import Connect, serving
from tests.support.harness.cluster.hosts import until

LOOK_SECONDS = 0.05


class Files:
    """A certificate chain and its key, in files that a test renews."""

    def __init__(self, folder: Path) -> None:
        self.authority = trustme.CA()
        self.chain, self.key = folder / "chain.pem", folder / "key.pem"
        self.renew()

    def renew(self) -> None:
        made = self.authority.issue_cert("node")
        made.private_key_pem.write_to_path(self.key)
        made.cert_chain_pems[0].write_to_path(self.chain)


class CountingCertificate(Certificate):
    """Counts how often the files are polled."""

    poll_count = 0

    def _file_versions(self) -> tuple[tuple[int, int] | None, ...]:
        self.poll_count += 1
        return super()._file_versions()


async def shown(files: Files, connect: Connect) -> object:
    """Return the serial number of the certificate that a new client receives."""
    context = ssl.create_default_context()
    files.authority.configure_trust(context)
    stream = trio.SSLStream(await connect(), context, server_hostname="node")
    with trio.fail_after(5):
        await stream.do_handshake()
    found = stream.getpeercert()
    assert found is not None
    return found["serialNumber"]


async def test_renewed_certificate_is_served_to_new_connections(tmp_path: Path) -> None:
    files = Files(tmp_path)
    certificate = Certificate(str(files.chain), str(files.key), look_seconds=LOOK_SECONDS)
    async with serving(Server(nothing, certificate=certificate)) as connect:
        before = await shown(files, connect)
        assert await shown(files, connect) == before
        files.renew()

        with trio.fail_after(5):
            while await shown(files, connect) == before:  # noqa: ASYNC110  # nobody is told
                await trio.sleep(LOOK_SECONDS)


@pytest.mark.parametrize("text", [None, "no certificate"], ids=["gone", "nonsense"])
async def test_a_bad_new_certificate_leaves_the_old_one_and_warns_once(
    tmp_path: Path, text: str | None
) -> None:
    files = Files(tmp_path)
    certificate = CountingCertificate(str(files.chain), str(files.key), look_seconds=LOOK_SECONDS)
    with structlog.testing.capture_logs() as lines:
        async with serving(Server(nothing, certificate=certificate)) as connect:
            before = await shown(files, connect)
            if text is None:
                files.chain.unlink()
            else:
                # Writing in place would make two invalid versions, the first of them empty.
                staged = tmp_path / "staged.pem"
                staged.write_text(text)
                staged.replace(files.chain)
            certificate.poll_count = 0
            await until(lambda: certificate.poll_count >= 4, seconds=60)

            assert await shown(files, connect) == before

    assert [line["event"] for line in lines if line["log_level"] == "warning"] == [
        "certificate_unusable"
    ]


async def nothing(scope: object, receive: object, send: object) -> None:
    """An ASGI application that never responds."""
