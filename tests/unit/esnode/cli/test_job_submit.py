"""A submission reports whether the job was accepted, or that the outcome is unknown."""

import json
import socket
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from esnode.cli import cli
from esnode.client import AgentUnreachable, request_document, socket_endpoint
from tests.support.fakes.agent_api import fake_agent


@contextmanager
def agent_killed_while_it_answers(state_dir: Path) -> Iterator[None]:
    """Accept one request on this directory's control socket, and close it without a response."""

    def take() -> None:
        with listener:
            connection, _ = listener.accept()
            connection.recv(1 << 16)
        connection.close()

    with tempfile.TemporaryDirectory() as short:  # a socket's path must be short
        listener = socket.create_server(str(Path(short) / "s"), family=socket.AF_UNIX)
        (state_dir / "agent.sock").symlink_to(Path(short) / "s")
        thread = threading.Thread(target=take)
        thread.start()
        yield
        thread.join(5)


def submit(state_dir: Path, *flags: str, **more: str) -> Result:
    job = state_dir / "job.json"
    job.write_text(json.dumps({"name": "j", "command": ["true"], **more}))
    return CliRunner().invoke(
        cli, ["job", "submit", "--state-dir", str(state_dir), *flags, str(job)]
    )


def test_agent_crash_during_submit_reports_unknown_outcome(
    tmp_path: Path,
) -> None:
    with agent_killed_while_it_answers(tmp_path):
        result = submit(tmp_path, "--force")  # the submission is then the first request

    assert result.exit_code == 3
    assert "may or may not have been submitted: check `esnode jobs --all`" in result.output


def test_undelivered_submit_is_not_reported_as_unknown(tmp_path: Path) -> None:
    result = submit(tmp_path)

    assert result.exit_code == 3
    assert f"start one with `esnode agent --state-dir {tmp_path}`" in result.output
    assert "may or may not" not in result.output


def test_dropped_connection_warns_that_the_request_may_take_effect(tmp_path: Path) -> None:
    with (
        agent_killed_while_it_answers(tmp_path),
        pytest.raises(
            AgentUnreachable, match=r"closed the connection .*the request may still take effect"
        ),
    ):
        request_document(socket_endpoint(tmp_path / "agent.sock"), "/order", schema="x", order={})


def test_submit_prints_lint_warnings(tmp_path: Path) -> None:
    taken = {"schema": "esnode.job/1", "id": "01jd", "name": "j", "state": "waiting"}
    with fake_agent(tmp_path, answers={"/v1/jobs": (200, taken)}):
        result = submit(tmp_path, workdir="runs/a")

    # Further notes depend on the variables of whoever runs the test.
    first_note = "note: workdir: 'runs/a' is not an absolute path, so the job cannot start\n"
    assert result.stderr.startswith(first_note)
    assert result.stdout == "job 01jd (j) is waiting\n"
