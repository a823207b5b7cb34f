"""`plan --since` shows what a policy would have done, by running its rules on past metrics.

It does not request days for which no metrics are stored.
"""

from urllib.parse import parse_qsl, urlsplit

from esnode import client
from esnode.base.clock import unix_seconds
from esnode.cli.policy import backtest
from esnode.control.policy.parser import parse_profile
from tests.support.builders.profiles import policy, profile_text


def test_days_without_history_are_not_requested(monkeypatch):
    since = int(unix_seconds()) - 90 * 86400
    times = [1000 * (since + day * 86400 + second) for day in (3, 89) for second in (10, 20, 30)]
    requests = []

    def fetch(endpoint, path, **_):
        requests.append(query := dict(parse_qsl(urlsplit(path).query)))
        start, end, step = (int(query.get(key, 1)) for key in ("from", "to", "step"))
        points = {at - (at - start) % step: 90 for at in times if start <= at <= end}
        return {"series": [{"points": list(points.items())}]}

    monkeypatch.setattr(client, "request_document", fetch)
    profile = parse_profile(profile_text(policy("gpu_temp_celsius > 80", "alert", name="hot")))
    plan = {"rules": [{"policy": "hot", "gpu": "GPU-a", "index": 0}], "dampening_seconds": 60}
    (row,) = backtest.backtest_rows(None, profile, plan, since)
    assert (row["result"]["activations"], row["result"]["covered_seconds"]) == (2, 40)
    assert len(requests) == 3
