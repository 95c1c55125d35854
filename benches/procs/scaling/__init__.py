"""The parts of the benchmark `growth`."""
