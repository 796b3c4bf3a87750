"""Counts the instructions and the simulated cache misses of a process with Callgrind."""
import collections
import contextlib
import re
import signal
import time
from pathlib import Path

from .processes import run, temporary_path

# The same caches on every machine. The last level has the size of a core's L2 cache.
CACHES = ("--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64")
# The events of Callgrind that add up to each measure.
MEASURES = {
    "instructions": ("Ir",),
    "L1 misses, code": ("I1mr",),
    "L1 misses, data": ("D1mr", "D1mw"),
    "L2 misses": ("ILmr", "DLmr", "DLmw"),
}
STANDARD_LIBRARY = {"alloc", "core", "hashbrown", "std"}


class Callgrind:
    """Restarts a process under Callgrind. So its setup runs at full speed."""

    def __init__(self, process):
        self.process, self.folder = process, temporary_path("callgrind")
        self.folder.mkdir()
        process.stop(signal.SIGTERM)
        process.command = [
            "valgrind", "--tool=callgrind", *CACHES, "--instr-atstart=no", "--separate-threads=yes",
            "--fair-sched=yes", "--compress-strings=no", f"--callgrind-out-file={self.folder}/callgrind.out",
            *process.command]
        process.start()

    @contextlib.contextmanager
    def counting(self):
        """Counts while the block runs, and yields a `Run`."""
        self._command("instrumentation", "on")
        self._command("zero")
        counted = Run()
        yield counted

        counted.seconds = counted.elapsed_s()
        earlier = set(self.folder.iterdir())
        self._command("dump")
        counted.profiles = [Profile(path) for path in sorted(set(self.folder.iterdir()) - earlier)]

    def _command(self, *words):
        run("vgdb", f"--pid={self.process.pid}", *words)


class Run:
    """A time of counting. After its end, it has its `seconds`, and the `profiles` of the threads."""

    def __init__(self):
        self.start, self.seconds, self.profiles = time.monotonic(), None, None

    def elapsed_s(self):
        return time.monotonic() - self.start


class Profile:
    """A file of Callgrind. `total`, and each value of `by_crate`, is a `Counter` of `MEASURES`.

    See "Callgrind Format Specification" in the manual of Valgrind.
    """

    def __init__(self, path):
        self.path, self.by_crate = path, collections.defaultdict(collections.Counter)
        with path.open(errors="replace") as lines:
            for line in lines:
                if line.startswith("events:"):
                    events = line.split()[1:]
                elif line.startswith("ob="):
                    program = Path(line[3:].strip()).name
                elif line.startswith("fn="):
                    counts = self.by_crate[find_crate(line[3:].strip(), program)]
                elif line.startswith("calls="):
                    # The next line has the cost of the called function, which has lines of its own.
                    next(lines)
                elif line[0] in "0123456789+-*":
                    costs = dict(zip(events, map(int, line.split()[1:])))
                    for measure, parts in MEASURES.items():
                        counts[measure] += sum(costs.get(event, 0) for event in parts)
        self.total = sum(self.by_crate.values(), collections.Counter())


def find_crate(function, program):
    """Returns the crate or the C library of a function. Inlined code counts for its caller."""
    if path := re.search(r"(\w+)::", function):
        return "std" if path[1] in STANDARD_LIBRARY else path[1]
    if re.match(r"_*(mi_|rust_.*alloc|rustc)", function):
        return "mimalloc"
    if function.startswith(("aws_lc", "_aes", "aes", "gcm", "sha")):
        return "aws-lc"
    if function.startswith(("ZSTD_", "HUF_", "FSE_")):
        return "zstd"
    return program.partition(".")[0]
