"""`ssh://[USER@]HOST[:PORT][/SOCKET]`: reaches an agent's control socket with the user's `ssh`."""

from functools import partial

from esnode.client import AgentForbids
from esnode.config.sockets import SshTarget, parse_ssh_url
from esnode.connection.channel import RELAY_COMMAND, ProcessChannel
from esnode.connection.errors import ConnectionFailed
from esnode.connection.policy import ConnectPolicy
from esnode.connection.relay_client import Relay

_OPTIONS = (
    "-T",
    "-x",
    "-a",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
)
"""As scp does, turn off the parts of a host's configuration that are meant for a login session."""
_EXIT_SSH_FAILED = 255
_EXIT_NOT_FOUND = 127
_EXIT_USAGE = 2


def connect(url: str, policy: ConnectPolicy) -> Relay:
    """Log in and start the relay."""
    target = parse_ssh_url(url)
    return Relay(partial(_open_channel, target), target.host, policy, target.socket_path)


def _open_channel(target: SshTarget, may_prompt: bool) -> ProcessChannel:
    command = ["ssh", *_OPTIONS]
    if not may_prompt:
        command.append("-oBatchMode=yes")
    command += [*_login_options(target), "--", target.host, *RELAY_COMMAND]
    return ProcessChannel(command, partial(_explain, target), may_prompt=may_prompt)


def _login_options(target: SshTarget) -> list[str]:
    user = ["-l", target.user] if target.user else []
    return user + (["-p", str(target.port)] if target.port else [])


def _explain(target: SshTarget, status: int | None, lines: list[str]) -> Exception:
    """Return the error for an `ssh` that exited, or timed out, before the relay started.

    `status` is the exit status, or None after a timeout. `lines` are ssh's error output.
    """
    host = target.host
    login = " ".join(["ssh", *_login_options(target), target.host])
    last_line = lines[-1].removeprefix("ssh: ").rstrip(".") if lines else f"exit status {status}"
    if status is None:
        return ConnectionFailed(
            f"ssh to {host} timed out; check that `{login} esnode version` works without input"
        )
    if status == _EXIT_SSH_FAILED:
        # ssh has one exit status for all failures. With ProxyJump, the cause is not the last line.
        if denied := [line for line in lines if "Permission denied (" in line]:
            return AgentForbids(
                f"SSH login refused: {denied[-1].rstrip('.')}; check that `{login}` works",
                status=403,
            )
        causes = [line for line in lines if line.startswith(("ssh: ", "channel "))]
        cause = causes[0].removeprefix("ssh: ") if causes else last_line
        return ConnectionFailed(f"cannot connect to {host}: {cause}; check that `{login}` works")
    if status == _EXIT_NOT_FOUND:
        return ConnectionFailed(
            f"esnode is not on the PATH of non-interactive SSH sessions on {host}; install it "
            "there, or link it into /usr/local/bin"
        )
    if status == _EXIT_USAGE and any(line.startswith("Usage: esnode") for line in lines):
        return ConnectionFailed(f"esnode on {host} is too old for --socket ssh://; upgrade it")
    return ConnectionFailed(
        f"esnode did not start on {host}: {last_line}; check that `{login} esnode version` works"
    )
