"""`--socket kubernetes://NAMESPACE`, with a script in place of kubectl."""

import os

import click
import pytest

from esnode.cli.shared.context import agent_locator
from esnode.client import AgentForbids, AgentUnreachable, request_document
from tests.support.harness.programs import write_program

KUBECTL = """
case "$*" in
get*empty*) ;;
get*denied*) echo 'Error from server (Forbidden)' >&2; exit 1;;
get*) printf 'NAME READY\\nstarting false\\ndead true\\n';;
*dead*) echo 'error dialing backend' >&2; exit 1;;
*unreachable*) echo 'connection refused' >&2; exit 1;;
*) while read -r request; do case $request in
   *hello*) echo '{"hello": 2}';;
   *control*) echo '{"error": "AgentForbids", "line": "no", "fields": {"status": 403},' \\
      "${request#?}";;
   *) echo "{\\"document\\": $request, ${request#?}";;
   esac; done;;
esac"""


@pytest.fixture
def context(tmp_path, monkeypatch):
    write_program(tmp_path, KUBECTL, "kubectl")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    with click.Context(click.Command("test")) as ctx:
        yield ctx


def test_requests_and_errors_pass_through_the_first_pod_that_answers(context):
    endpoint = agent_locator(context).control("kubernetes://esnode")

    assert request_document(endpoint, "/v1/cluster", schema="x")["path"] == "/v1/cluster"
    with pytest.raises(AgentForbids) as refused:
        request_document(endpoint, "/v1/control/x", schema="x", order={})
    assert refused.value.status == 403


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("empty/gpu-01", "no esnode agent pod is running in namespace empty on node gpu-01"),
        ("denied", "cannot list the agent pods: Error from server"),
        ("unreachable", "kubectl exec into unreachable/starting failed: connection refused"),
    ],
)
def test_failure_of_kubectl_is_explained(context, target, message):
    with pytest.raises(AgentUnreachable, match=message):
        agent_locator(context).control(f"kubernetes://{target}")
