"""Installed as `__main__.py`, so that `python FOLDER` is `esnode instrument` without esnode."""

import importlib
import os
import sys

if __name__ == "__main__":
    command_line = importlib.import_module("esnode_hook.command_line")
    sys.exit(command_line.main(os.path.dirname(os.path.abspath(__file__))))
