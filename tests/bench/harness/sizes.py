"""Chooses between the sizes of a measurement and the tiny ones of a smoke run."""

is_smoke = False


def size(full, smoke):
    """Returns `smoke` in a smoke run, and `full` otherwise."""
    return smoke if is_smoke else full


def add_size(parser, name, full, smoke, meaning):
    """Adds an option for a number of the type of `full`, whose default is smaller in a smoke run."""
    parser.add_argument(name, type=type(full), default=size(full, smoke), metavar="N",
                        help=f"{meaning} (default: {full:,})")
