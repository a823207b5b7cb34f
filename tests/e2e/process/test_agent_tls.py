"""The agent serves HTTPS, and gives a one-line error for an unusable certificate or key."""

import http.client
import ssl
from pathlib import Path

import pytest
import trustme

from tests.support.harness.agent.agents import run_esnode, started_agent, wait_until

pytestmark = pytest.mark.process


def certificate(folder: Path) -> tuple[Path, Path, Path]:
    """Write PEM files for 127.0.0.1, and return the paths of the CA, the chain and the key."""
    authority = trustme.CA()
    made = authority.issue_cert("127.0.0.1")
    paths = (folder / "ca.pem", folder / "chain.pem", folder / "key.pem")
    authority.cert_pem.write_to_path(paths[0])
    made.cert_chain_pems[0].write_to_path(paths[1])
    made.private_key_pem.write_to_path(paths[2])
    return paths


@pytest.mark.slow
def test_the_agent_serves_https_and_the_command_line_finds_it(tmp_path: Path) -> None:
    authority, chain, key = certificate(tmp_path)
    flags = (f"--tls-certificate-path={chain}", f"--tls-key-path={key}", "--scrape-interval=1s")

    with started_agent(tmp_path, *flags) as agent:
        agent.wait_for_event("agent_started", seconds=30)
        port = int(str(agent.events("agent_started")[0]["addresses"][0]).rpartition(":")[2])  # type: ignore[index]
        context = ssl.create_default_context(cafile=str(authority))
        connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=10)

        def has_read_cpu() -> bool:
            connection.request("GET", "/metrics")
            return b"esnode_cpu_load1" in connection.getresponse().read()

        wait_until(has_read_cpu, seconds=30, why="a CPU reading")
        connection.request("GET", "/metrics")
        answer = connection.getresponse()
        body = answer.read()
        connection.close()
        status = run_esnode(
            tmp_path,
            f"--agent=https://127.0.0.1:{port}",
            "status",
            SSL_CERT_FILE=str(authority),
        )
        stranger = run_esnode(tmp_path, f"--agent=https://127.0.0.1:{port}", "status")
        plain = run_esnode(tmp_path, f"--agent=http://127.0.0.1:{port}", "status")
        local = {
            command: run_esnode(tmp_path, f"--state-dir={agent.state_dir}", *command.split())
            for command in ("status", "metrics", "diagnostics", "node overview")
        }

    assert answer.status == 200
    assert b"esnode_cpu_load1" in body
    assert status.returncode == 0, status.stderr
    assert stranger.returncode == 3
    assert "certificate of the agent" in stranger.stderr
    assert plain.returncode == 3
    assert "https://" in plain.stderr
    assert local["status"].returncode == 0, local["status"].stderr
    assert "esnode_cpu_load1" in local["metrics"].stdout
    assert "answers, version" in " ".join(local["diagnostics"].stdout.split())
    assert "/healthz answers" in local["node overview"].stdout


@pytest.mark.parametrize(
    ("chain_text", "said"),
    [
        pytest.param(None, "No such file", id="no such file"),
        pytest.param(
            "not a certificate", "needs a PEM certificate chain and its key", id="not PEM"
        ),
    ],
)
def test_unusable_certificate_gives_one_line_error(
    tmp_path: Path, chain_text: str | None, said: str
) -> None:
    chain = tmp_path / "chain.pem"
    if chain_text is not None:
        chain.write_text(chain_text)

    ended = run_esnode(
        tmp_path, "agent", "--listen-address=127.0.0.1:0", f"--state-dir={tmp_path / 's'}",
        f"--tls-certificate-path={chain}", f"--tls-key-path={chain}",
    )  # fmt: skip

    assert ended.returncode == 1
    assert "Traceback" not in ended.stderr
    assert said in ended.stderr.splitlines()[-1]
