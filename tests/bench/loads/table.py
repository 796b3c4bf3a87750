"""Tables of ratios, with the worst ratio first."""
import statistics
import sys
from typing import NamedTuple

from harness.report import percentile, print_heading, print_row


class Row(NamedTuple):
    """The costs of each round, and those of the same rounds that they are compared with."""
    name: str
    costs: list[float]
    base_costs: list[float]
    remark: str

    def ratios(self) -> list[float]:
        return [cost / base for cost, base in zip(self.costs, self.base_costs, strict=True)]

    def ratio(self) -> float:
        return statistics.median(self.ratios())


def report_progress(row: Row) -> Row:
    """Shows a row at once, because the table comes only at the end. Returns the row."""
    print(f"{row.name}: {row.ratio():.2f}", file=sys.stderr, flush=True)
    return row


def print_worst_first(rows: list[Row], title: str, costs: str, base_costs: str, remark: str) -> None:
    """The other arguments are the headings of the columns."""
    print_heading(title, "ratio", "quartiles", costs, base_costs, remark)
    for row in sorted(rows, key=Row.ratio, reverse=True):
        quartiles = f"{percentile(row.ratios(), 25):.2f} to {percentile(row.ratios(), 75):.2f}"
        medians = (f"{statistics.median(values):,.2f}" for values in (row.costs, row.base_costs))
        print_row(row.name, f"{row.ratio():.2f}", quartiles, *medians, row.remark)
