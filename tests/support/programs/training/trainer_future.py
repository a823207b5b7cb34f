"""Runs `trainer.py` as if under a later major version of transformers."""

import os
import runpy
import sys

import trainer_parts  # noqa: F401 - loads transformers

sys.modules["transformers"].__version__ = "99.0.0"
runpy.run_path(os.path.join(os.path.dirname(__file__), "trainer.py"), run_name="__main__")
