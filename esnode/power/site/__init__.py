"""The site file: every rack, row and feed with its budget. No I/O apart from reading the file."""
