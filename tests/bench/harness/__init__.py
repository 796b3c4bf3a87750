"""The harness of `cases/` and `checks/`. It uses only the standard library, and needs Linux."""
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
