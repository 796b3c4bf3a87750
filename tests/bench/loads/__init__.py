"""The parts of the benchmark `loads`. To add a load, add its declaration to `traffic.py` or `operations.py`."""
