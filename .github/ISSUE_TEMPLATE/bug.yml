name: Bug report
description: Something fails, or a figure is wrong. For a vulnerability, follow SECURITY.md instead.
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: The command, its output and exit code, and what you expected.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version and installation
      description: The output of `esnode --version`, and whether it is from a package, the chart or pip.
    validations:
      required: true
  - type: textarea
    id: diagnostics
    attributes:
      label: Diagnostics
      description: >-
        Attach the archive that `sudo esnode diagnostics --bundle` writes on an affected node.
        It masks secrets and host names, but this report is public, so read it first.
  - type: textarea
    id: self-test
    attributes:
      label: Self-test report
      description: >-
        For a problem with caps, meters or speed, attach the report of
        `sudo esnode power calibrate --self-test --report self-test.json`. The test changes GPU limits
        for about ten minutes, so drain the node first. See docs/power/calibration.md.
