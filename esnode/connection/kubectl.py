"""`kubernetes://NAMESPACE[/NODE]`: reaches an agent's control socket through `kubectl exec`."""

import subprocess
from contextlib import ExitStack
from functools import partial

from esnode.client import AgentStopped, AgentUnreachable
from esnode.connection.channel import RELAY_COMMAND, ProcessChannel
from esnode.connection.errors import ConnectionFailed
from esnode.connection.policy import ConnectPolicy
from esnode.connection.relay_client import Relay

_KUBECTL_SECONDS = 30
_PODS_TRIED_MAX = 3
_PROBE = {"path": "/v1/power", "schema": "esnode.power/", "timeout_seconds": 5.0}


def connect(url: str, policy: ConnectPolicy) -> Relay:
    """Connect to the first agent pod that responds."""
    namespace, _, node = url.partition("://")[2].partition("/")
    policy = policy._replace(seconds=min(policy.seconds, _KUBECTL_SECONDS))
    failure = _no_pod(namespace, node)
    for pod in _agent_pods(namespace, node)[:_PODS_TRIED_MAX]:
        open_channel = partial(_open_channel, namespace, node, pod)
        try:
            with ExitStack() as stack:
                relay = Relay(open_channel, url, policy)
                stack.callback(relay.close)
                relay.request(_PROBE)
                stack.pop_all()
                return relay
        except AgentUnreachable as error:
            failure = str(error)  # the pod of a dead node still looks ready for a while
    raise AgentStopped(failure)


def _open_channel(namespace: str, node: str, pod: str, may_prompt: bool) -> ProcessChannel:
    if not may_prompt:  # reconnecting; an upgrade may have replaced the pods
        pods = _agent_pods(namespace, node)
        if not pods:
            raise ConnectionFailed(_no_pod(namespace, node))
        if pod not in pods:
            pod = pods[0]

    def explain(status: int | None, lines: list[str]) -> Exception:
        cause = lines[-1] if lines else "no answer"
        return ConnectionFailed(f"kubectl exec into {namespace}/{pod} failed: {cause}")

    command = ["kubectl", "exec", "--stdin", f"--namespace={namespace}", "--container=agent"]
    return ProcessChannel([*command, pod, "--", *RELAY_COMMAND], explain, may_prompt=may_prompt)


def _no_pod(namespace: str, node: str) -> str:
    where = f" on node {node}" if node else ""
    return f"no esnode agent pod is running in namespace {namespace}{where}"


def _agent_pods(namespace: str, node: str) -> list[str]:
    """Return the running agent pods, ready ones first."""
    fields = "status.phase=Running" + (f",spec.nodeName={node.lower()}" if node else "")
    columns = "NAME:.metadata.name,READY:.status.containerStatuses[0].ready"
    command = ["kubectl", "get", "pods", f"--namespace={namespace}", f"--field-selector={fields}"]
    command += ["--selector=app.kubernetes.io/name=esnode", f"--output=custom-columns={columns}"]
    try:
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=_KUBECTL_SECONDS, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise AgentStopped(f"cannot run kubectl: {error}") from None
    if result.returncode:
        cause = result.stderr.strip().rpartition("\n")[2]
        raise AgentStopped(f"kubectl cannot list the agent pods: {cause}")
    rows = [line.split() for line in result.stdout.splitlines()[1:]]
    return [row[0] for row in sorted(rows, key=lambda row: row[-1] != "true")]
