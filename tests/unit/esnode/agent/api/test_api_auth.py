"""Token authentication of HTTP requests."""

import pytest

from esnode.agent.api.auth import AuthPolicy
from esnode.agent.api.web import Request


@pytest.mark.parametrize(
    ("given", "code"),
    [
        ("Bearer sesame", None),
        ("bearer sesame", None),
        ("BEARER sesame", None),
        ("Bearer  sesame", 401),
        ("Bearer sesame2", 401),
        ("Bearer", 401),
        ("Basic sesame", 401),
        ("sesame", 401),
        ("", 401),
    ],
)
def test_token_auth_accepts_any_case_of_the_scheme(given: str, code: int | None) -> None:
    headers = [(b"host", b"localhost"), (b"authorization", given.encode())]
    request = Request({"type": "http", "client": ("127.0.0.1", 1), "headers": headers})

    refusal = AuthPolicy(token="sesame").refusal(request)

    assert (None if refusal is None else refusal.status_code) == code
