#!/usr/bin/env python3
"""Runs a check on real nodes. `cargo xtask check` builds the nodes and calls this program.

    check.py --list            prints the name and the summary of each check
    check.py NAME [OPTIONS]    runs one; `--help` shows its options
    check.py NAME --smoke      runs it with tiny sizes

A check is a file in `checks/`, in the form that `run.py` describes for a benchmark. Unlike a
benchmark, a check has a result that must hold.
"""
from run import Kind, main

if __name__ == "__main__":
    main(Kind(noun="check", command="check", folder="checks"), __doc__)
