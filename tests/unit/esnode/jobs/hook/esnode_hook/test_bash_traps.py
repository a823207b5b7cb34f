"""The `trap` commands in a script's text."""

import random
import shlex
import signal

import pytest

from esnode.jobs.hook.esnode_hook.bash_traps import trap_commands

NUMBERS = {"EXIT": 0, "TERM": signal.SIGTERM, "USR1": signal.SIGUSR1, "INT": signal.SIGINT}
OTHER_LINES = ("echo long-term run", "export TERM=dumb", "trap - EXIT", "./bootstrap run TERM", "")


@pytest.mark.parametrize("seed", range(20))
def test_each_trap_is_found_with_its_signals_however_it_is_written(seed):
    draw = random.Random(seed)
    lines, expected = [], []
    for _ in range(10):
        names = draw.sample(sorted(NUMBERS), draw.randint(1, 3))
        words = [draw.choice([name, name.lower(), str(int(NUMBERS[name]))]) for name in names]
        text = "".join(draw.choices(["kill -INT $!", ";", "\n", " TERM ", "#"], k=3))
        action = draw.choice(["cleanup", shlex.quote(f"{text} "), f'"echo \\"{text}\\""', "''"])
        lines += [
            draw.choice(OTHER_LINES),
            f"trap {draw.choice(['', '-- '])}{action} {' '.join(words)}",
        ]
        expected.append({NUMBERS[name] for name in names})

    assert trap_commands(draw.choice(["\n", "; "]).join(lines)) == expected
