"""What every package needs from the event loop and the process: the clock, Futures, tasks, callbacks and logging."""
