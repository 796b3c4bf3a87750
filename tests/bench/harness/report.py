"""Measures times, and prints results."""
import statistics
import time

from .sizes import size


def show(what, value):
    print(f"{what:<72} {value}", flush=True)


def print_heading(*columns):
    """Begins a table in Markdown."""
    print()
    print_row(*columns)
    print("|---" * len(columns) + "|")


def print_row(*cells):
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def percentile(values, percent):
    return sorted(values)[len(values) * percent // 100]


def summarize(times_ms):
    """Returns a text with the median and the maximum, and with p99 for 100 or more times."""
    p99 = f", p99 {percentile(times_ms, 99):,.2f} ms" if len(times_ms) >= 100 else ""
    return f"median {statistics.median(times_ms):,.2f} ms{p99}, worst {max(times_ms):,.2f} ms"


def time_ms(action, *arguments):
    start = time.perf_counter()
    action(*arguments)
    return (time.perf_counter() - start) * 1000


def show_times(what, action, count=7):
    """Runs an action `count` times, or once in a smoke run, and shows how long it takes."""
    show(what, summarize([time_ms(action) for _ in range(size(count, 1))]))
