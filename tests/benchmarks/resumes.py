"""Compares how this version of esnode resumes training scripts with other methods.

These are the training framework's own resume, and earlier releases of esnode.
"""

import argparse
import collections
import contextlib
import sys
import tempfile
from pathlib import Path

from tests.support.builders.stateful_scripts import generate
from tests.support.harness.training.hooked_jobs import ForkServer
from tests.support.harness.training.three_way import Trial, broken_promises, released_server
from tests.support.harness.training.training_programs import training_environment


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scripts", nargs="*", type=Path, help="seeded, each with one training")
    parser.add_argument(
        "--stop", type=int, default=4, help="the scripts' last step before the stop"
    )
    parser.add_argument("--generated", type=int, default=0, help="how many programs to generate")
    parser.add_argument("--releases", nargs="*", default=[], metavar="VERSION")
    options = parser.parse_args()
    top = Path(tempfile.mkdtemp(prefix="resumes-"))
    cases = [(script.absolute(), options.stop) for script in options.scripts]
    for seed in range(options.generated):
        script = generate(seed)
        cases.append((script.write(top / f"{seed}-{script.name}.py"), script.stop))

    def folder(name: str) -> Path:
        return Path(tempfile.mkdtemp(prefix=f"{name}-", dir=top))

    counts: collections.Counter[str] = collections.Counter()
    with contextlib.ExitStack() as stack:
        server = ForkServer(training_environment(), top)
        releases = {name: released_server(folder(name), name) for name in options.releases}
        for started in (server, *releases.values()):
            stack.callback(started.close)
        for path, stop in cases:
            trial = Trial(server, folder(path.stem), stop, path)
            resume, others = trial.by_hook(), {"framework": trial.by_framework()}
            others |= {name: trial.by_hook(old, old).outcome for name, old in releases.items()}
            broken = broken_promises(resume, others)
            found = [f"{name} {outcome}" for name, outcome in others.items()]
            found += [
                f"hook {resume.outcome}",
                f"verdict {resume.verdict}",
                *map(str.upper, broken),
            ]
            counts.update(found + ["failed"] * bool(broken))
            print(f"{path.stem}: {', '.join(found)}", flush=True)
            if broken:
                print(resume.log)
    print(f"{len(cases)} programs, with their logs in {top}: {dict(sorted(counts.items()))}")
    return int(counts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
