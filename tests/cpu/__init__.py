"""The loads of `measure_cpu.py`, and the code that runs and reports them."""
