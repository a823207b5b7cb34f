"""What GPUs and the kernel report, made sense of. Pure: `now` and every report are handed in.

`xids`, `nvlink` and `sxids` are the catalogue; `kernel_lines` takes the kernel's log apart and
`kernel_text` finds reports in it; `matching` tells one fault that two sources report from two
faults; `book` counts, lists and remembers; `flights` keeps what a GPU did around a fault.
"""
