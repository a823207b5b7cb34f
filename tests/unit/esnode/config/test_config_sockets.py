"""The setting `socket` may be an `ssh://` URL.

Tests how it is parsed, and which URLs are refused.
"""

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esnode.base.inputs.errors import BadValue
from esnode.config.sockets import SshTarget, parse_ssh_url


@pytest.mark.parametrize(
    ("url", "target"),
    [
        ("ssh://gpu-01/", SshTarget("gpu-01")),
        ("ssh://ana@corp.example@GPU_1:2222", SshTarget("GPU_1", "ana@corp.example", 2222)),
        (
            "ssh://[fe80::1%eth0]:22/a%20b/$x.sock",
            SshTarget("fe80::1%eth0", None, 22, "/a b/$x.sock"),
        ),
    ],
)
def test_ssh_url_is_split_into_its_parts(url, target):
    assert parse_ssh_url(url) == target


@pytest.mark.parametrize(
    ("rest", "message"),
    [
        ("", "invalid host"),
        ("-oBatchMode=yes", "invalid host"),
        ("a;b", "invalid host"),
        ("$(a)", "invalid host"),
        ("a\n", "invalid host"),
        ("::1", "invalid host"),
        ("-l@a", "invalid user"),
        ("`a`@b", "invalid user"),
        ("@a", "invalid user"),
        ("a:0", "invalid port"),
        ("a:65536", "invalid port"),
        ("a:/run/agent.sock", "invalid port"),
        ("a/%00", "control character"),
        ("ana:secret@a", "must not contain a password"),
    ],
)
def test_invalid_ssh_url_is_refused(rest, message):
    with pytest.raises(BadValue, match=message) as refused:
        parse_ssh_url(f"ssh://{rest}")
    assert "secret" not in str(refused.value)


@given(st.text("ab1-.@:/[]%$`;' \n\\é", max_size=8))
def test_accepted_host_and_user_are_neither_options_nor_shell_syntax(rest):
    try:
        target = parse_ssh_url(f"ssh://{rest}")
    except BadValue:
        return
    for word in (target.host, target.user or "a"):
        assert shlex.quote(word) == word
        assert not word.startswith("-")
