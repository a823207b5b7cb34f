"""Measures how this node responds to power limits, for `esnode power calibrate`."""


class CalibrationError(Exception):
    """The calibration cannot start or continue."""
