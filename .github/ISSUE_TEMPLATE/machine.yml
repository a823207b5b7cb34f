name: Report a machine
description: esnode is tested with recordings of real machines. Add yours, whether esnode works there or not.
body:
  - type: textarea
    id: machine
    attributes:
      label: The machine, and what you saw
      description: The GPUs, the driver's version and the system. Name anything that esnode showed or did wrongly.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: >-
        Attach the archive that `sudo esnode diagnostics --bundle` writes. The tests replay it.
        It masks secrets and host names, but this report is public, so read it first.
    validations:
      required: true
  - type: textarea
    id: self-test
    attributes:
      label: Self-test report
      description: >-
        Attach the report of `sudo esnode power calibrate --self-test --report self-test.json`.
        The test changes GPU limits, so drain the node first. See docs/power/calibration.md.
