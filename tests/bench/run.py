#!/usr/bin/env python3
"""Runs a benchmark on real nodes. `cargo xtask bench` builds the nodes and calls this program.

    run.py --list            prints the name and the summary of each benchmark
    run.py NAME [OPTIONS]    runs one; `--help` shows its options
    run.py NAME --smoke      runs it with tiny sizes, to check that it still works

A benchmark is a file in `cases/` with:

- a docstring, whose first line is the summary;
- `PARTS`, a list of functions that get the options and print their results;
- optionally `add_options(parser)`, and `prepare(options)`, which starts what all parts share and
  returns a tuple of further arguments for them.

Processes and files that a part creates through the harness are removed when the part ends. A
benchmark fails if something is broken, but never because of a time or a rate. A case whose result
must hold is a check, and `check.py` runs it.
"""
import argparse
import ast
import importlib
import resource
import signal
import sys
from dataclasses import dataclass
from pathlib import Path

from harness import processes, sizes


@dataclass(frozen=True)
class Kind:
    """Benchmarks or checks."""
    noun: str
    # The command of `cargo xtask`.
    command: str
    folder: str


def list_cases(cases):
    # Importing a case would need its Python packages.
    for name, path in cases.items():
        docstring = ast.get_docstring(ast.parse(path.read_bytes()))
        print(name, docstring.splitlines()[0], sep="\t")


def parse_options(kind, name, case, arguments):
    parser = argparse.ArgumentParser(
        f"cargo xtask {kind.command} {name}", description=case.__doc__, allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--smoke", action="store_true", help="use tiny sizes, to check that it works")
    parser.set_defaults(part=None)
    if len(case.PARTS) > 1:
        parser.add_argument("--part", action="append", choices=[part.__name__ for part in case.PARTS],
                            help="run only this part; may be repeated")
    if hasattr(case, "add_options"):
        case.add_options(parser)
    return parser.parse_args(arguments)


def run_case(kind, name, arguments):
    # Constants and defaults of a case depend on this, so it comes before the import.
    sizes.is_smoke = "--smoke" in arguments
    case = importlib.import_module(f"{kind.folder}.{name}")
    options = parse_options(kind, name, case, arguments)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # By default, these signals would end this program without its cleanup.
    for number in signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    with processes.scope():
        shared = case.prepare(options) if hasattr(case, "prepare") else ()
        for part in case.PARTS:
            if not options.part or part.__name__ in options.part:
                with processes.scope():
                    part(options, *shared)


def main(kind, usage):
    cases = {path.stem: path for path in sorted(Path(__file__).parent.glob(f"{kind.folder}/*.py"))}
    match sys.argv[1:]:
        case ["--list"]:
            list_cases(cases)
        case [name, *arguments] if name in cases:
            run_case(kind, name, arguments)
        case [] | ["--help"]:
            print(usage)
        case [name, *_]:
            sys.exit(f"There is no {kind.noun} `{name}`. Choose one of: {', '.join(cases)}.")


if __name__ == "__main__":
    main(Kind(noun="benchmark", command="bench", folder="cases"), __doc__)
