"""The `trap` commands in a script's text."""

import random
import shlex
import signal

import pytest

from esnode.jobs.hook.esnode_hook.bash_traps import has_only_flag_traps, trap_commands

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


@pytest.mark.parametrize(
    ("code", "is_flag"),
    [
        ("trap 'STOP=1' USR1 TERM; trap 'exit 1' INT", True),
        ("""trap 'echo "late; exit soon" >&2; touch "$OUT/stop"' USR1""", True),
        ("function late { stop=true; }\ntrap late USR1", True),
        ("trap 'STOP=1' TERM", False),
        ("trap 'STOP=1; exit 138' USR1", False),
        ("trap 'touch stop && kill $!' USR1", False),
        ("trap 'SIGNAL=USR1 ./requeue' USR1", False),
        ("trap 'STOP=1' USR1; prepare; trap 'exit 138' USR1", False),
        ("late() {\n  STOP=${STOP:-1}\n  exit 138\n}\ntrap late USR1", False),
        ("trap defined_elsewhere USR1", False),
        # These only keep the shell alive, so the signal is meant for its program.
        ("trap : USR1", False),
        ("trap '' USR1", False),
        ("trap 'echo warned' USR1", False),
    ],
)
def test_trap_that_only_sets_a_flag_is_recognized(code, is_flag):
    assert has_only_flag_traps(code, signal.SIGUSR1) is is_flag
