"""The harness of the benchmarks in `cases/`. It uses only the standard library, and needs Linux."""
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
