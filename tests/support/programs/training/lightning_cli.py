"""A LightningCLI program, which refuses to overwrite its configuration file."""

import generated_parts as parts
from lightning.pytorch.cli import LightningCLI
from lightning_parts import Regression, Rows

parts.record_lightning("cli", LightningCLI(Regression, Rows).trainer)
