"""The engine of ``process()``: concurrent record handlers with ordering, retries and offset tracking."""
